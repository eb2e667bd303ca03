"""The query for :class:`~twistedkv.storage.previous.FindsPrevious`."""

from collections.abc import Sequence

from sqlalchemy import BigInteger, Connection, Text, and_, bindparam, literal_column, select

from twistedkv.storage.backend import pack
from twistedkv.storage.checksums import DELETED, verify_entries
from twistedkv.storage.previous import PreviousRow
from twistedkv.storage.sql.dialect import SeekingDialect, constant
from twistedkv.storage.sql.schema import key_revisions, revisions


class PreviousRows:
    """Finds the previous row of each row in ``key_revisions`` alone, which must be up to date."""

    def __init__(self, dialect: SeekingDialect) -> None:
        self._dialect = dialect
        later, indexed, entry = revisions.c, key_revisions.c, key_revisions.alias("entry")
        transaction = later.revision - later.revision % literal_column(str(pack(1)), BigInteger)
        newest_before = (
            select(indexed.revision)
            .where(dialect.equal(indexed.key, later.key), indexed.revision < transaction)
            .order_by(indexed.revision.desc())
            .limit(constant(1))
            .offset(constant(0))
            .correlate(revisions)
        )
        pairs = (
            select(*later["revision", "key", "version"], newest_before.scalar_subquery().label("previous"))
            .where(dialect.among(later.revision, bindparam("wanted", type_=Text)))
            .offset(constant(0))  # This keeps the database from copying newest_before to each place that uses it.
            .subquery()
        )
        is_previous = and_(dialect.equal(entry.c.key, pairs.c.key), entry.c.revision == pairs.c.previous)
        joined = dialect.join_by_index(pairs, entry, is_previous)
        old = joined.right.c["revision", "key", "create_revision", "version", "lease", "value_bytes", "checksum"]
        self._query = select(pairs.c.revision, pairs.c.version, *old).select_from(joined)

    def find(self, connection: Connection, wanted: Sequence[int]) -> tuple[dict[int, PreviousRow], Sequence[int]]:
        """The result of :func:`~twistedkv.storage.previous.previous_rows`, and the revisions that need a check.

        An entry needs none if it matches its checksum, and if the later row has the next version or is a tombstone.
        """
        rows = self._dialect.rows(connection, self._query, {"wanted": ",".join(map(str, wanted))}) if wanted else []
        verify_entries(row[2:] for row in rows if row[2] is not None)
        found: dict[int, PreviousRow] = {}
        unconfirmed: list[int] = []
        for later, later_version, revision, _, _, version, _, value_bytes, checksum in rows:
            if revision is not None and value_bytes != DELETED:
                found[later] = PreviousRow(revision, value_bytes)
            if later not in found or checksum is None or later_version not in (0, version + 1):
                unconfirmed.append(later)
        return found, unconfirmed
