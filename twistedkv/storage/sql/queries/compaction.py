"""The queries that delete the rows which a compaction drops, with their entries in ``key_revisions``.

A row that a compaction has kept can be dropped only after its key has changed again. So each step goes on where the
previous one has stopped, even if that belonged to an earlier compaction, and looks up the earlier rows of its keys.

For example, a compaction at revision 6 examines the revisions 2 to 5 in one step:

    revision  change    result
    2         put a     dropped, because it is not the last examined row of its key
    3         put b     dropped, because revision 6 replaces it
    4         put a     kept
    5         delete c  dropped, because it is a tombstone
    6         put b     examined by the next step

The step runs these statements, which are simplified. The first one returns outcomes = "4,0,0" and oldest = "2,3,5"::

    SELECT group_concat(outcome), group_concat(oldest), group_concat(<the key's earlier revisions>) FROM (
      SELECT oldest, CASE coalesce((
          SELECT coalesce((SELECT CONFIRMED FROM revisions WHERE <this row agrees with the entry>), REFUTED)
          FROM key_revisions entry
          WHERE entry.key = latest.key AND entry.revision BETWEEN latest.revision AND :compacted
            AND (entry.revision > latest.revision OR <the entry is a tombstone>)
          LIMIT 1
        ), NO_REASON) WHEN NO_REASON THEN latest.revision WHEN REFUTED THEN -1 ELSE 0 END AS outcome
      FROM (
        SELECT key, min(revision) AS oldest, max(revision) AS revision FROM revisions WHERE <examined> GROUP BY key
      ) latest
    );
    DELETE FROM key_revisions
      WHERE key IN (SELECT key FROM revisions WHERE revision IN (:oldest) AND revision NOT IN (:kept))
        AND <examined> AND revision NOT IN (:kept);
    DELETE FROM revisions WHERE <examined> AND revision NOT IN (:kept);

A key's outcome is the revision to keep, 0 to drop all its examined rows, or -1 if an entry contradicts its row. The
list ``kept`` has the revisions to keep.
"""

from typing import NamedTuple

from sqlalchemy import (
    BigInteger,
    ColumnElement,
    Connection,
    FromClause,
    Text,
    and_,
    bindparam,
    case,
    delete,
    func,
    null,
    or_,
    select,
    true,
)

from twistedkv.storage.backend import DamagedError
from twistedkv.storage.sql.deletions import delete_entries
from twistedkv.storage.sql.dialect import SeekingDialect, constant
from twistedkv.storage.sql.schema import DELETED, key_revisions, revisions
from twistedkv.storage.sql.usage import SpaceUsage

# One step examines rows up to this size, because the database visits each page of the rows that it deletes.
STEP_BYTES = 64 << 20
STEP_KEYS = 5_000  # One step examines about this many keys. Each takes about 10 µs, and may change a page of the index.
LISTED_KEY_BYTES = 1024  # Longer keys are not fetched for delete_entries(), because their list could be huge.
# Whether an entry is a reason to drop the last examined row of a key, and whether the entry's own row agrees with it.
_NO_REASON, _CONFIRMED, _REFUTED = range(3)
_CORRUPT_KEY = -1  # The outcome for a key whose reason is refuted. No revision is negative.
_KEEP_NONE = 0  # The outcome for a key whose examined rows are all dropped.
MISMATCH = "the database is damaged: key_revisions does not match the rows of a compaction"

_after, _stop, _compacted, _limit, _last_earlier = (
    bindparam(name, type_=BigInteger) for name in ("after", "stop", "compacted", "limit", "last_earlier")
)
_revision, _entry = revisions.c.revision, key_revisions.c


class CompactionStep(NamedTuple):
    """The result of one step of a compaction."""

    deleted: int  # The number of deleted rows.
    stop: int  # The last revision examined, or 0 if the compaction is complete.
    # The revisions of the same keys that earlier steps had left, and that this step has examined again.
    earlier: list[int]


class _Survey(NamedTuple):
    """What a query has found for the keys of the examined rows. Each list has commas between its items."""

    earlier: str | None  # The revisions of these keys up to ``last_earlier``.
    outcomes: str | None = None  # This and the following lists have an item for each key, in the same order.
    oldest: str | None = None
    hex_keys: str | None = None  # Only with ``deletes_listed_keys``. Long keys are left out.


class CompactionQueries:
    """The queries of a compaction, built once.

    Of the rows that a step examines, only the last of each key can survive. So a step looks up each key once, however
    many rows it has, and may examine more rows if the previous step found few keys.
    """

    def __init__(self, dialect: SeekingDialect) -> None:
        sizes = select(_revision, (func.length(revisions.c.key) + func.length(revisions.c.value)).label("size"))
        step = sizes.where(_revision > _after, _revision <= _compacted).order_by(_revision).limit(_limit).subquery()
        self._step = select(func.count(), func.max(step.c.revision), func.sum(step.c.size))

        keys = select(revisions.c.key).where(_in_step(_revision)).group_by(revisions.c.key).subquery()
        self._only_earlier = select(_earlier_revisions(dialect, keys)).select_from(keys)

        earlier = bindparam("earlier", type_=Text)
        is_earlier = dialect.among(_revision, earlier)
        self._earlier_bytes = select(func.sum(func.length(revisions.c.value))).where(is_earlier)
        # IS TRUE makes the list a filter. Otherwise the database may look up each key with each of its revisions.
        is_listed = and_(_entry.revision <= _after, _entry.revision.in_(dialect.numbers(earlier)).is_(true()))
        self._earlier_rows = _Deletion(dialect, is_earlier, is_listed, finds_earlier=False)
        self._new_rows = _Deletion(dialect, _in_step(_revision), _in_step(_entry.revision), finds_earlier=True)
        self._rows_per_key = 1.0  # The ratio that the previous step has found.

    def step(
        self,
        connection: Connection,
        compacted: int,
        after: int,
        limit: int,
        *,
        usage: SpaceUsage,
        keeps_after: int | None = None,
    ) -> CompactionStep:
        """Examine the next rows after the revision ``after``, and the earlier rows of their keys.

        ``compacted`` is packed. ``key_revisions`` must be complete up to it, and a transaction must be open.

        Args:
            keeps_after: delete no row after this revision, which is at most ``after``.
        """
        last_earlier = after if keeps_after is None else keeps_after
        bounds: dict[str, object] = {"after": after, "compacted": compacted, "last_earlier": last_earlier}
        limit = min(limit, int(STEP_KEYS * self._rows_per_key))
        query = self._new_rows.survey if keeps_after is None else self._only_earlier
        while True:
            rows, stop, size_bytes = connection.execute(self._step, {**bounds, "limit": limit}).one()
            if not rows:
                return CompactionStep(0, 0, [])
            bounds["stop"] = stop
            survey = _Survey(*connection.execute(query, bounds).one())
            if survey.earlier:
                size_bytes += connection.scalar(self._earlier_bytes, {"earlier": survey.earlier}) or 0
            if rows == 1 or size_bytes <= STEP_BYTES:
                break
            limit = max(1, rows * STEP_BYTES // size_bytes)
        earlier, deleted, keys = list(map(int, _items(survey.earlier))), 0, rows
        if earlier:  # These go first, because the newer rows that confirm their deletion may be deleted next.
            listed = {**bounds, "earlier": survey.earlier}
            found = _Survey(*connection.execute(self._earlier_rows.survey, listed).one())
            deleted, _ = self._earlier_rows.run(connection, listed, found, len(earlier), (0, last_earlier), usage)
            if deleted < len(earlier):  # A row that has replaced one of the earlier rows has no entry.
                raise DamagedError(MISMATCH)
        if keeps_after is None:
            more, keys = self._new_rows.run(connection, bounds, survey, rows, (after, stop), usage)
            deleted += more
        self._rows_per_key = rows / keys
        return CompactionStep(deleted, stop, earlier)


class _Deletion:
    """Deletes, among the examined rows, those that the compaction drops.

    An entry is a reason to drop a row only if its own row confirms it, because nothing could verify a deleted row.

    Args:
        examined, examined_entries: the conditions for these rows in ``revisions`` and in ``key_revisions``.
        finds_earlier: whether the survey includes the earlier revisions. Their entries are in the pages that it reads.
    """

    def __init__(
        self,
        dialect: SeekingDialect,
        examined: ColumnElement[bool],
        examined_entries: ColumnElement[bool],
        *,
        finds_earlier: bool,
    ) -> None:
        ends = select(revisions.c.key, func.min(_revision).label("oldest"), func.max(_revision).label("revision"))
        latest = ends.where(examined).group_by(revisions.c.key).subquery()
        row = revisions.alias("confirming").c
        confirmation = select(constant(_CONFIRMED)).where(
            row.revision == _entry.revision,
            row.key == latest.c.key,
            or_(row.revision > latest.c.revision, row.tombstone),
        )
        verdict = func.coalesce(confirmation.correlate(key_revisions, latest).scalar_subquery(), constant(_REFUTED))
        reason_to_drop = select(verdict).where(
            dialect.equal(_entry.key, latest.c.key),
            _entry.revision >= latest.c.revision,
            _entry.revision <= _compacted,
            or_(_entry.revision > latest.c.revision, _entry.value_bytes == constant(DELETED)),
        )
        # Unlike NOT EXISTS, this cannot become a join that reads all entries.
        reason = reason_to_drop.limit(constant(1)).offset(constant(0)).scalar_subquery()
        outcomes = (constant(_NO_REASON), latest.c.revision), (constant(_REFUTED), constant(_CORRUPT_KEY))
        # This runs the subquery only once.
        outcome = case(*outcomes, value=func.coalesce(reason, constant(_NO_REASON)), else_=constant(_KEEP_NONE))
        hex_key = case((func.length(latest.c.key) <= constant(LISTED_KEY_BYTES), func.hex(latest.c.key)))
        self.survey = select(
            _earlier_revisions(dialect, latest) if finds_earlier else null(),
            dialect.joined(outcome, ","),
            dialect.joined(latest.c.oldest, ","),
            dialect.joined(hex_key, ",") if dialect.deletes_listed_keys else null(),
        )

        kept = dialect.numbers(bindparam("kept", type_=Text))
        # If any row of a key is dropped, its oldest one is. So the other rows need not be read for their keys.
        one_of_each_key = and_(dialect.among(_revision, bindparam("oldest", type_=Text)), _revision.not_in(kept))
        heads = select(dialect.parts(revisions.c.key)[0]).where(one_of_each_key)
        self._unindex = delete(key_revisions).where(
            dialect.one_of(dialect.parts(_entry.key)[0], heads), examined_entries, _entry.revision.not_in(kept)
        )
        self._examined = examined
        self._is_dropped = and_(examined, _revision.not_in(kept))

    def run(
        self,
        connection: Connection,
        bounds: dict[str, object],
        survey: _Survey,
        rows: int,
        span: tuple[int, int],
        usage: SpaceUsage,
    ) -> tuple[int, int]:
        """Delete what a survey of this many rows drops. Returns the numbers of deleted rows and of examined keys.

        Args:
            span: the examined entries of each key are those after the first of these revisions, up to the second.
        """
        outcomes, keep_none = _items(survey.outcomes), str(_KEEP_NONE)
        if str(_CORRUPT_KEY) in outcomes:
            raise DamagedError(MISMATCH)
        kept = [outcome for outcome in outcomes if outcome != keep_none]
        dropped = rows - len(kept)
        if not dropped:
            return 0, len(outcomes)
        bounds = {**bounds, "kept": ",".join(kept), "oldest": survey.oldest or ""}
        hex_keys = _items(survey.hex_keys)
        if len(hex_keys) == len(outcomes):
            keys = zip(hex_keys, outcomes, _items(survey.oldest), strict=True)
            changed = [(bytearray.fromhex(key), int(outcome)) for key, outcome, oldest in keys if outcome != oldest]
            unindexed = delete_entries(connection, changed, *span)
        else:
            unindexed = connection.execute(self._unindex, bounds).rowcount
        if unindexed != dropped:
            raise DamagedError(MISMATCH)
        is_dropped = self._is_dropped if kept else self._examined  # A plain range is deleted faster.
        usage.subtract(connection, is_dropped, bounds)
        connection.execute(delete(revisions).where(is_dropped), bounds)
        return dropped, len(outcomes)


def _earlier_revisions(dialect: SeekingDialect, keys: FromClause) -> ColumnElement[str]:
    """An aggregate over ``keys``: all their revisions up to the parameter ``last_earlier``."""
    is_earlier = and_(dialect.equal(_entry.key, keys.c.key), _entry.revision <= _last_earlier)
    of_key = select(dialect.joined(_entry.revision, ",")).where(is_earlier).correlate(keys)
    return dialect.joined(of_key.scalar_subquery(), ",")


def _items(joined: str | None) -> list[str]:
    return joined.split(",") if joined else []


def _in_step(revision: ColumnElement[int]) -> ColumnElement[bool]:
    return and_(revision > _after, revision <= _stop)
