"""The queries that delete the rows which a compaction drops, with their entries in ``key_revisions``."""

from __future__ import annotations

from sqlalchemy import BigInteger, Connection, Text, and_, bindparam, case, delete, func, or_, select

from twistedkv.storage.backend import DamagedError
from twistedkv.storage.sql.dialect import SeekingDialect, constant
from twistedkv.storage.sql.schema import DELETED, key_revisions, revisions

STEP_BYTES = 64 << 20  # of the rows that one step examines; the database visits each page of those that it deletes
STEP_KEYS = 5_000  # each takes about 10 µs, and may change a page of the index
_NO_REASON, _CONFIRMED, _REFUTED = range(3)
MISMATCH = "the database is damaged: key_revisions does not match the rows of a compaction"


class CompactionQueries:
    """The queries, built once. Of the rows that a step examines, only the last of each key can survive. So a step looks
    up each key once, however many rows it has, and may examine more rows if the previous step found few keys.

    An entry is a reason to drop a row only if its own row confirms it, because nothing could verify a deleted row.
    """

    def __init__(self, dialect: SeekingDialect) -> None:
        after, stop, compacted, limit = (
            bindparam(name, type_=BigInteger) for name in ("after", "stop", "compacted", "limit")
        )
        revision, entry = revisions.c.revision, key_revisions.c
        sizes = select(revision, (func.length(revisions.c.key) + func.length(revisions.c.value)).label("size"))
        step = sizes.where(revision > after, revision <= compacted).order_by(revision).limit(limit).subquery()
        self._step = select(func.count(), func.max(step.c.revision), func.sum(step.c.size))

        examined = and_(revision > after, revision <= stop)
        ends = select(revisions.c.key, func.min(revision).label("oldest"), func.max(revision).label("revision"))
        latest = ends.where(examined).group_by(revisions.c.key).subquery()
        row = revisions.alias("confirming").c
        confirmation = select(constant(_CONFIRMED)).where(
            row.revision == entry.revision,
            row.key == latest.c.key,
            or_(row.revision > latest.c.revision, row.tombstone),
        )
        verdict = func.coalesce(confirmation.correlate(key_revisions, latest).scalar_subquery(), constant(_REFUTED))
        reason_to_drop = select(verdict).where(
            dialect.equal(entry.key, latest.c.key),
            entry.revision >= latest.c.revision,
            entry.revision <= compacted,
            or_(entry.revision > latest.c.revision, entry.value_bytes == constant(DELETED)),
        )
        # Unlike NOT EXISTS, this cannot become a join that reads all entries.
        reason = reason_to_drop.limit(constant(1)).offset(constant(0)).scalar_subquery()
        outcomes = (constant(_NO_REASON), latest.c.revision), (constant(_REFUTED), constant(-1))
        outcome = case(*outcomes, value=func.coalesce(reason, constant(_NO_REASON)))  # runs the subquery only once
        self._kept = select(func.count(), dialect.joined(outcome, ","), dialect.joined(latest.c.oldest, ","))

        kept = dialect.numbers(bindparam("kept", type_=Text))
        dropped = and_(examined, revision.not_in(kept))
        # If any row of a key is dropped, its oldest one is. So the other rows need not be read for their keys.
        one_of_each_key = and_(dialect.among(revision, bindparam("oldest", type_=Text)), revision.not_in(kept))
        heads = select(dialect.parts(revisions.c.key)[0]).where(one_of_each_key)
        self._unindex = delete(key_revisions).where(
            dialect.one_of(dialect.parts(entry.key)[0], heads),
            entry.revision > after,
            entry.revision <= stop,
            entry.revision.not_in(kept),
        )
        self._drop = delete(revisions).where(dropped)
        self._rows_per_key = 1.0  # in the previous step

    def step(self, connection: Connection, compacted: int, after: int, limit: int) -> tuple[int, int]:
        """See :meth:`~twistedkv.storage.backend.Backend.compact`, but ``compacted`` is packed.

        ``key_revisions`` must be complete up to it, and a transaction must be open.
        """
        bounds: dict[str, object] = {"after": after, "compacted": compacted}
        limit = min(limit, int(STEP_KEYS * self._rows_per_key))
        while True:
            rows, stop, size_bytes = connection.execute(self._step, {**bounds, "limit": limit}).one()
            if not rows:
                return 0, 0
            if rows == 1 or size_bytes <= STEP_BYTES:
                break
            limit = max(1, rows * STEP_BYTES // size_bytes)
        bounds["stop"] = stop
        keys, kept, oldest = connection.execute(self._kept, bounds).one()
        if kept and "-" in kept:
            raise DamagedError(MISMATCH)
        self._rows_per_key = rows / keys
        survivors = kept.count(",") + 1 if kept else 0
        if survivors < rows:
            bounds |= {"kept": kept or "", "oldest": oldest}
            if connection.execute(self._unindex, bounds).rowcount != rows - survivors:
                raise DamagedError(MISMATCH)
            connection.execute(self._drop, bounds)
        return rows - survivors, stop
