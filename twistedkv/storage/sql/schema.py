"""The tables, which are the same in every database, and migrations from older versions.

``key_revisions`` does the job of an index on ``revisions (key, revision)``. It is a separate table so that it can lag
behind: a real index needs one random page write for each new row, which was three quarters of the CPU time and nine
tenths of the bytes written for a put. The table is updated in bulk, in key order, every 50,000 rows or when a query
needs it; see :mod:`twistedkv.storage.sql.backend`. Its entries have everything but the value, so that keys can be
listed and counted without reading ``revisions``.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from sqlalchemy import (
    BigInteger,
    Boolean,
    Column,
    ColumnElement,
    Connection,
    DateTime,
    Index,
    Insert,
    Integer,
    LargeBinary,
    MetaData,
    PrimaryKeyConstraint,
    SmallInteger,
    String,
    Table,
    Text,
    bindparam,
    case,
    cast,
    func,
    insert,
    inspect,
    null,
    select,
    text,
    update,
)
from sqlalchemy.ext.compiler import compiles
from sqlalchemy.schema import CreateColumn, CreateIndex
from sqlalchemy.sql.compiler import SQLCompiler
from sqlalchemy.sql.functions import FunctionElement
from twisted.logger import Logger

from twistedkv.storage.backend import BackendError, Bucket, DamagedError, RevisionRow
from twistedkv.storage.checksums import DELETED as DELETED  # This is key_revisions.value_bytes of a tombstone.
from twistedkv.storage.columns import FIELDS

if TYPE_CHECKING:
    from twistedkv.storage.sql.dialect import Dialect

VERSION = 6
Migration = Callable[[Connection], None]

# On database servers an index entry can have a few KiB, but a key 1 MiB: only the beginning of each key is indexed.
HEAD_BYTES = 1024
MIGRATED_ROWS = 1_000_000  # A migration handles this many rows per statement and log line, which takes a few seconds.
MIGRATED_RECORDS = 500  # A migration reads this many records per query.

_log = Logger()


class ByteLength(FunctionElement[int]):
    """The number of bytes in a binary value. A plugin may compile it to another function than the standard's."""

    type = Integer()
    inherit_cache = True


@compiles(ByteLength)
def _byte_length(element: ByteLength, compiler: SQLCompiler, **options: Any) -> str:
    name = "length" if compiler.dialect.name == "sqlite" else "octet_length"  # SQLite has octet_length only since 3.43.
    return f"{name}({compiler.process(element.clauses, **options)})"


metadata = MetaData()

revisions = Table(
    "revisions",
    metadata,
    Column("revision", BigInteger, primary_key=True, autoincrement=False),
    Column("key", LargeBinary, nullable=False),
    Column("create_revision", BigInteger, nullable=False),
    Column("version", BigInteger, nullable=False),
    Column("lease", BigInteger, nullable=False),
    Column("value", LargeBinary, nullable=False),
    Column("tombstone", Boolean, nullable=False),
    Column("checksum", BigInteger),  # All tables have this column since version 6; see twistedkv.storage.checksums.
)

key_revisions = Table(
    "key_revisions",
    metadata,
    Column("key", LargeBinary, nullable=False),
    Column("revision", BigInteger, nullable=False),
    # These columns exist since version 4. A column needs a default to be added to a table.
    Column("create_revision", BigInteger, nullable=False, server_default=text("0")),
    Column("version", BigInteger, nullable=False, server_default=text("0")),
    Column("lease", BigInteger, nullable=False, server_default=text("0")),
    Column("value_bytes", Integer, nullable=False, server_default=text("0")),
    Column("checksum", BigInteger),  # The checksum of the row.
    PrimaryKeyConstraint("key", "revision"),
)

# The original columns of the tables that have more columns now.
_FIRST_COLUMNS = {key_revisions.name: ("key", "revision"), revisions.name: RevisionRow._fields} | {
    f"bucket_{bucket.value}": ("key", "value") for bucket in Bucket
}

# The entry of key_revisions for each row. The column tombstone is stored after the value, so reading it may
# visit all pages of a large value.
_length = ByteLength(revisions.c.value)
entries_of_rows = select(
    *revisions.c["key", "revision", "create_revision", "version", "lease"],
    case((_length > 0, _length), (revisions.c.tombstone, DELETED), else_=0),
    revisions.c.checksum,
)


def row_columns(version: int) -> list[ColumnElement[Any]]:
    """What to select from ``revisions`` in a database with this schema."""
    return [*revisions.c[:-1], revisions.c.checksum if version >= 6 else cast(null(), BigInteger).label("checksum")]


def index_rows(dialect: Dialect, *conditions: ColumnElement[bool]) -> Insert:
    """The statement that adds the entries of the rows after the parameter ``after``, up to ``last``."""
    key, revision = dialect.indexed(revisions.c.key), revisions.c.revision
    after, last = (bindparam(name, type_=BigInteger) for name in ("after", "last"))
    entries = entries_of_rows.with_only_columns(key, *entries_of_rows.selected_columns[1:])
    # In key order, so that all new entries of an index page are written together.
    ordered = entries.where(revision > after, revision <= last, *conditions).order_by(key, revision)
    return insert(key_revisions).from_select(key_revisions.c.keys(), ordered)


buckets: Mapping[Bucket, Table] = {
    bucket: Table(
        f"bucket_{bucket.value}",  # The names without the prefix are those of views.
        metadata,
        Column("key", LargeBinary, primary_key=True),
        Column("value", LargeBinary, nullable=False),
    )
    for bucket in Bucket
}
_TYPES: Mapping[type, type] = {int: BigInteger, bool: Boolean, bytes: LargeBinary}
for _bucket, _fields in FIELDS.items():  # These columns exist since version 5. Only the views read them.
    for _name, _type in _fields.types.items():
        buckets[_bucket].append_column(Column(_name, _TYPES[_type]))
for _table in buckets.values():
    _table.append_column(Column("checksum", BigInteger))

# This table records when each revision was reached. It has a row for each second that had changes.
revision_times = Table(
    "revision_times",
    metadata,
    # The first main revision of that second. The next row tells where it ended.
    Column("revision", BigInteger, primary_key=True, autoincrement=False),
    Column("second", BigInteger, nullable=False),  # The Unix time, which is higher than in the previous row.
)
Index("revision_times_second", revision_times.c.second)

# See twistedkv.storage.origins. Release 1.5.0 ignores this table, so it needs no new version of the schema.
revision_origins = Table(
    "revision_origins",
    metadata,
    Column("last_revision", BigInteger, primary_key=True, autoincrement=False),
    Column("first_revision", BigInteger, nullable=False),
    Column("data", LargeBinary, nullable=False),
)

# All tables with data of the cluster.
STATE = (revisions, key_revisions, revision_times, revision_origins, *buckets.values())

view_queries = Table(  # The views that twistedkv.storage.sql.views has created.
    "view_queries",
    metadata,
    Column("name", Text, primary_key=True),
    Column("query", Text, nullable=False),
)

schema_version = Table("schema_version", metadata, Column("version", Integer, nullable=False))


class Moment(DateTime):
    """A time with fractions of a second. A dialect may compile it to a type of its own."""


class Now(FunctionElement[object]):
    """The server's time, as the default of a :class:`Moment`."""

    inherit_cache = True


@compiles(Now)
def _now(*_: object, **__: object) -> str:
    return "CURRENT_TIMESTAMP"


# The tables that only exist with --log-in-storage. Every release takes raft_log as the sign that the WAL is here.
log_metadata = MetaData()

raft_log = Table(  # See twistedkv.storage.sql.log.table.
    "raft_log",
    log_metadata,
    Column("number", BigInteger, primary_key=True, autoincrement=False),
    Column("kind", SmallInteger, nullable=False),
    Column("last_index", BigInteger, nullable=False),  # The last index of the WAL before this record.
    Column("payload", LargeBinary, nullable=False),  # See twistedkv.storage.wal.format.
    Column("written", Moment(timezone=True), nullable=False, server_default=Now()),
)

raft_log_owner = Table(  # This table has a single row after the first start.
    "raft_log_owner", log_metadata, Column("process", String(64), primary_key=True)
)

authority = Table(  # This table has a single row, and exists only if twistedkv.app.pki.files.shared has created it.
    "certificate_authority",
    log_metadata,
    Column("certificate", LargeBinary, nullable=False),
    Column("key", LargeBinary, nullable=False),
)


def dialect_of(connection: Connection) -> Dialect:
    """The dialect whose engine has made this connection."""
    dialect: Dialect = connection.get_execution_options()["twistedkv"]
    return dialect


def create_tables(connection: Connection, tables: Iterable[Table]) -> None:
    """Create the tables and indexes that are missing, with the types of the connection's database."""
    for table in tables:
        adapted = _adapted(connection, table)
        adapted.create(connection, checkfirst=True)
        if not dialect_of(connection).has_transactional_ddl:
            for index in adapted.indexes:
                index.create(connection, checkfirst=True)


def _adapted(connection: Connection, table: Table) -> Table:
    dialect, copy = dialect_of(connection), table.to_metadata(MetaData())
    for column in copy.c:
        column.type = dialect.column_type(column)
    dialect.adapt(copy)
    return copy


def _add_directory(connection: Connection) -> None:
    """Version 2 added the tables of the v2 store."""
    create_tables(connection, [buckets[Bucket.DIRECTORY], buckets[Bucket.DIRECTORY_EVENTS]])


def _rename_buckets(connection: Connection) -> None:
    """Version 3 renamed the tables of records, because views have their former names, and added times."""
    existing = set(inspect(connection).get_table_names())
    for bucket, table in buckets.items():
        # After version 1, the tables of the v2 store are new. One with the former name belongs to another program.
        if bucket.value in existing and table.name not in existing:
            dialect_of(connection).rename_table(connection, bucket.value, table.name)
    create_tables(connection, [revision_times, view_queries])


def _widen_index(connection: Connection) -> None:
    """Version 4 added columns to ``key_revisions``.

    All entries are written again, which also closes the gaps that the first release left when a server had crashed.
    """
    dialect, revision = dialect_of(connection), revisions.c.revision
    dialect.empty(connection, [key_revisions])
    _add_columns(connection, key_revisions)
    _add_columns(connection, revisions)  # Entries are copied from the columns of the latest version.
    total = connection.execute(select(func.count()).select_from(revisions)).scalar_one()
    after = 0
    for done in range(0, total, MIGRATED_ROWS):
        _log.info(
            "{database}: updating the index by key for this release; {done} of {total} rows are done",
            database=_display_url(connection),
            done=done,
            total=total,
        )
        later = select(revision).where(revision > after).order_by(revision)
        last = connection.execute(later.offset(min(MIGRATED_ROWS, total - done) - 1).limit(1)).scalar_one()
        connection.execute(index_rows(dialect), {"after": after, "last": last})
        after = last


def _add_fields(connection: Connection) -> None:
    """Version 5 added the fields of some records as columns, for the views."""
    for bucket, fields in FIELDS.items():
        table = buckets[bucket]
        _add_columns(connection, table)
        page = select(*table.c["key", "value"]).order_by(table.c.key).limit(MIGRATED_RECORDS)
        records = connection.execute(page).all()
        while records:
            changes = [dict(zip(fields.types, fields.of(value), strict=True), old=key) for key, value in records]
            connection.execute(update(table).where(table.c.key == bindparam("old")), changes)
            records = connection.execute(page.where(table.c.key > records[-1].key)).all()


def _add_checksums(connection: Connection) -> None:
    """Version 6 added checksums. The columns stay empty, which takes no time, until the member's scan fills them."""
    for table in (revisions, key_revisions, *buckets.values()):
        _add_columns(connection, table)


def _add_columns(connection: Connection, table: Table) -> None:
    existing = dialect_of(connection).column_names(connection, table.name)
    for column in _adapted(connection, table).c:
        if column.name not in existing:
            definition = CreateColumn(column).compile(connection)
            connection.exec_driver_sql(f"ALTER TABLE {table.name} ADD COLUMN {definition}")


# By version: the step that migrates the previous version to it.
MIGRATIONS: Mapping[int, Migration] = {
    2: _add_directory,
    3: _rename_buckets,
    4: _widen_index,
    5: _add_fields,
    6: _add_checksums,
}


def stored_version(connection: Connection, database: str) -> int:
    """The version of the member's tables in ``database``.

    Raises:
        DamagedError: it is missing.
    """
    found: int | None = connection.execute(select(schema_version.c.version)).scalar()
    if found is None:
        raise DamagedError(
            f"{database}: the copy is incomplete, because table schema_version is empty", advice="restore it again"
        )
    return found


def check_version(database: str, found: int, version: int = VERSION) -> None:
    """Refuse a database with a later schema than ``version``.

    Raises:
        BackendError: the schema is newer.
    """
    if found > version:
        raise BackendError(
            f"{database}: written by a newer release (schema {found}, this one supports {version}); "
            "install that release"
        )


def has_own_table(connection: Connection, name: str, columns: Iterable[str]) -> bool:
    """Whether the member's table ``name`` exists.

    Raises:
        BackendError: a table or view has this name, but not these columns.
    """
    if not inspect(connection).has_table(name):
        return False
    if not has_columns(connection, name, columns):
        raise _name_in_use(connection, name)
    return True


def has_schema(connection: Connection) -> bool:
    """Whether a member has created its tables in this database.

    Raises:
        BackendError: the tables are missing, and another program uses one of their names.
    """
    inspector = inspect(connection)
    if not dialect_of(connection).has_transactional_ddl and _is_unfinished(connection):
        return False
    # Many programs have a table schema_version, even with the same column. A migration would rename their tables.
    if has_own_table(connection, schema_version.name, schema_version.c.keys()) and any(
        inspector.has_table(table.name) and has_columns(connection, table.name, columns_of(table))
        for table in (revisions, key_revisions)
    ):
        return True
    for name in metadata.tables:
        if inspector.has_table(name):
            raise _name_in_use(connection, name)
    return False


def _is_unfinished(connection: Connection) -> bool:
    """Whether a first start was interrupted: it creates ``revisions`` first, and writes the version last."""
    names = inspect(connection).get_table_names()
    return revisions.name in names and all(
        has_columns(connection, table.name, columns_of(table))
        and connection.execute(select(table.c[0]).limit(1)).first() is None
        for table in (schema_version, view_queries, *STATE)
        if table.name in names
    )


def missing_keys(connection: Connection) -> Iterator[str]:
    """Describe each primary key and index that the member's existing tables lack. Their names do not matter."""
    if not dialect_of(connection).has_reflection:
        return
    inspector, unusable = inspect(connection), dialect_of(connection).unusable_indexes(connection)
    tables = {**metadata.tables, **log_metadata.tables}
    if not inspector.has_table(buckets[Bucket.META].name):  # The tables of records had other names before version 3.
        tables |= {bucket.value: table for bucket, table in buckets.items()}
    for (_, name), key in sorted(inspector.get_multi_pk_constraint(filter_names=list(tables)).items()):
        table, missing = _adapted(connection, tables[name]), []
        wanted = table.primary_key.columns.keys()
        if wanted and (key["constrained_columns"] != wanted or key["name"] in unusable):
            missing.append(f"the table {name} lacks a valid primary key ({', '.join(wanted)})")
        for index in table.indexes:
            columns = [part.name if isinstance(part, Column) else None for part in index.expressions]
            if all(each["column_names"] != columns or each["name"] in unusable for each in inspector.get_indexes(name)):
                missing.append(f"the table {name} lacks a valid index ({CreateIndex(index).compile(connection)})")
        if missing and has_columns(connection, name, columns_of(tables[name])):  # Otherwise it is another program's.
            yield from missing


def check_keys(connection: Connection) -> None:
    """Refuse :func:`missing_keys`. Nothing may be repaired, because ``pg_restore`` may still be filling the tables."""
    for missing in missing_keys(connection):
        advice = "let a running restore finish, or restore the whole dump again; without a dump, add what is missing"
        raise BackendError(f"{_display_url(connection)} is incomplete: {missing}", advice=advice)


def bring_up_to_date(
    connection: Connection, version: int = VERSION, migrations: Mapping[int, Migration] = MIGRATIONS
) -> None:
    """Create the tables in an empty database, or migrate an older one step by step, in the caller's transaction.

    Raises:
        BackendError: the database was written by a newer release or by another program, or is incomplete.
    """
    if not has_schema(connection):
        create_tables(connection, metadata.tables.values())
        connection.execute(insert(schema_version).values(version=version))
    check_keys(connection)
    found = stored_version(connection, _display_url(connection))
    check_version(_display_url(connection), found, version)
    dialect_of(connection).prepare_tables(connection)
    if found < version:
        for table in metadata.tables.values():  # A migration would mistake another program's table for the member's.
            has_own_table(connection, table.name, columns_of(table))
    for step in range(found + 1, version + 1):
        migrations[step](connection)
        connection.execute(update(schema_version).values(version=step))
    if not has_own_table(connection, revision_origins.name, columns_of(revision_origins)):
        create_tables(connection, [revision_origins])
        dialect_of(connection).copy_rights(connection, revisions, revision_origins)


def columns_of(table: Table) -> Iterable[str]:
    """The columns that ``table`` has in every version."""
    return _FIRST_COLUMNS.get(table.name, table.c.keys())


def has_columns(connection: Connection, name: str, columns: Iterable[str]) -> bool:
    return set(columns) <= dialect_of(connection).column_names(connection, name)


def _name_in_use(connection: Connection, name: str) -> BackendError:
    # In a member's own file, a corrupt name of one of these tables or their columns looks the same.
    may_be_corrupt = name in (revisions.name, schema_version.name) and not dialect_of(connection).is_remote
    if name in metadata.tables and has_columns(connection, name, columns_of(metadata.tables[name])):
        # The table has a member's columns, so the member's other tables may have been dropped.
        may_be_corrupt |= name != schema_version.name
    return (DamagedError if may_be_corrupt else BackendError)(
        f"{_display_url(connection)}: another program has a table or view with the name {name}",
        advice="give the member a database of its own, or, if this is a copy of a member's database, restore it again "
        "with all tables",
    )


def _display_url(connection: Connection) -> str:
    return str(connection.get_execution_options().get("display_url", connection.engine.url))
