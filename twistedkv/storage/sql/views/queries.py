"""The query of each view. Other people's queries depend on their columns: add new ones at the end; keep the others."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from sqlalchemy import (
    BigInteger,
    Connection,
    FromClause,
    Select,
    case,
    cast,
    delete,
    func,
    insert,
    inspect,
    literal_column,
    select,
    union_all,
    update,
)
from sqlalchemy.exc import DBAPIError
from twisted.logger import Logger

from twistedkv.storage.backend import SUB_BITS, Bucket
from twistedkv.storage.keyring import MARK
from twistedkv.storage.mvcc import undated
from twistedkv.storage.sql.dialect import Dialect
from twistedkv.storage.sql.schema import buckets, key_revisions, revisions, view_queries
from twistedkv.storage.sql.views.expressions import Expressions, Value

_FAILED = "cannot create the view {view} for other programs: {reason}"
_NOT_OWNED = (
    "the view {view} and maybe others depend on another login, and fail without it: {reason}; let the member's user "
    "own and replace the views, end the transactions that read them, and restart the member"
)
_change = revisions.alias("change")
_main = _change.c.revision.bitwise_rshift(SUB_BITS)
_size = func.length(_change.c.key) + func.length(_change.c.value)
# The queries are cached, because compiling them takes longer than the rest of opening a database.
_compiled: dict[tuple[type, Expressions], Mapping[str, str]] = {}

_log = Logger()


def update_views(connection: Connection, dialect: Dialect) -> None:
    """Create the views, or replace those of another release, as the last step of the caller's transaction.

    A failure is only logged, because the member does not need them: a table or view of another program may have the
    same name, or the database may lack a function.
    """
    expressions = dialect.views
    if expressions is None:
        return
    queries = _queries(connection, dialect, expressions)
    for name in expressions.placeholders(connection, queries):
        _record(connection, name, "")  # The view is the member's, but does not have its query.
    existing = {row.name: row.query for row in connection.execute(select(view_queries))}
    for name, query in queries.items():
        quoted = connection.dialect.identifier_preparer.quote_identifier(name)
        # An existing view with this name would be another program's, and must not be replaced.
        if name not in existing:
            _create_view(connection, dialect, name, query, f"CREATE VIEW {quoted} AS {query}")
        elif existing[name] != query and _try(connection, name, expressions.replace_view(quoted, query)):
            _record(connection, name, query)
    _change_owners(connection, expressions, queries)


def _change_owners(connection: Connection, expressions: Expressions, queries: Mapping[str, str]) -> None:
    """Make the member's views independent of its former logins."""
    recorded = set(connection.scalars(select(view_queries.c.name)))
    own = {name: query for name, query in queries.items() if name in recorded}
    for name, statements in expressions.changes_of_owner(connection, own).items():
        if not _try(connection, name, statements, _NOT_OWNED):
            return  # The other views would probably fail, too, and each may wait for a reader's lock.


def _create_view(connection: Connection, dialect: Dialect, name: str, query: str, statement: str) -> None:
    # Where DDL commits, the name is recorded first. Otherwise an interruption would leave a view that nobody owns.
    reserves_name = not dialect.has_transactional_ddl
    if reserves_name:
        if inspect(connection).has_table(name):
            _log.warn(_FAILED, view=name, reason="a table or view of another program has this name")
            return
        connection.execute(insert(view_queries).values(name=name, query=""))
    if _try(connection, name, [statement]):
        _record(connection, name, query)
    elif reserves_name:
        connection.execute(delete(view_queries).where(view_queries.c.name == name))


def _try(connection: Connection, name: str, statements: Iterable[str], warning: str = _FAILED) -> bool:
    """Run the statements for a view. If one fails, undo them, log the reason, and return False."""
    try:
        for statement in ("SAVEPOINT before_view", *statements):
            connection.exec_driver_sql(statement)
    except DBAPIError as error:
        if error.connection_invalidated:
            raise
        with suppress(DBAPIError):  # Where DDL commits, the savepoint is gone.
            connection.exec_driver_sql("ROLLBACK TO SAVEPOINT before_view")
        message = str(error.orig.args[-1] if error.orig else error)
        _log.warn(warning, view=name, reason=" ".join(message.split()))
        return False
    return True


def _record(connection: Connection, name: str, query: str) -> None:
    """Record that this member owns a view, and its query."""
    updated = connection.execute(update(view_queries).where(view_queries.c.name == name).values(query=query))
    if not updated.rowcount:
        connection.execute(insert(view_queries).values(name=name, query=query))


def _queries(connection: Connection, dialect: Dialect, expressions: Expressions) -> Mapping[str, str]:
    """The text of each view's query, by the view's name."""
    key = type(dialect), expressions
    if key not in _compiled:
        views = {
            "keys": _keys(dialect, expressions),
            "history": _history(dialect, expressions),
            "leases": _leases(expressions),
            "directory": _directory(expressions),
            "members": _members(expressions),
            "store": _store(expressions),
        }
        _compiled[key] = {
            name: str(view.compile(connection, compile_kwargs={"literal_binds": True})) for name, view in views.items()
        }
    return _compiled[key]


def _select(source: FromClause, **columns: Value) -> Select[Any]:
    return select(*(value.label(name) for name, value in columns.items())).select_from(source)


def _keys(dialect: Dialect, expressions: Expressions) -> Select[Any]:
    row, change = revisions.c, _change.c
    not_indexed = select(dialect.indexed(row.key), row.revision).where(
        row.revision > expressions.bound(_last_indexed(dialect))
    )
    entry = union_all(select(*key_revisions.c["key", "revision"]), not_indexed).subquery("entry").c
    last = func.max(entry.revision)
    # In order of revision, so that the rows of a large table are read from the disk one after the other.
    newest = (
        select(entry.key, last.label("revision"))
        .group_by(*expressions.groups(entry.key))
        .order_by(last)
        .subquery("newest")
    )
    return _select(
        newest.join(_change, change.revision == newest.c.revision),
        key=expressions.text(change.key),
        value=_readable(expressions, change.value),
        create_revision=change.create_revision,
        mod_revision=_main,
        version=change.version,
        lease=_lease(expressions),
        mod_time=_if_dated(expressions, _main, expressions.time_of_row(change.revision)),
        size=_size,
        raw_key=expressions.raw_key(newest.c.key),
    ).where(~change.tombstone, func.length(newest.c.key) > 0)


def _history(dialect: Dialect, expressions: Expressions) -> Select[Any]:
    change = _change.c
    return _select(
        _change,
        key=expressions.text(change.key),
        value=case((~change.tombstone, _readable(expressions, change.value))),
        revision=_main,
        create_revision=func.nullif(change.create_revision, 0),
        version=func.nullif(change.version, 0),
        lease=_lease(expressions),
        deleted=change.tombstone,
        time=_if_dated(expressions, _main, expressions.time_of_row(change.revision)),
        size=_size,
        raw_key=expressions.raw_key(dialect.indexed(change.key)),
    ).where(func.length(change.key) > 0)


def _leases(expressions: Expressions) -> Select[Any]:
    table = buckets[Bucket.LEASES]
    return _select(table, id=expressions.lease_id(table.c.id), ttl=table.c.ttl)


def _directory(expressions: Expressions) -> Select[Any]:
    table = buckets[Bucket.DIRECTORY]
    node = table.c
    # Clients' keys are stored below /1/, and the cluster's own nodes below /0/. The view has the former, without "/1".
    path = func.coalesce(node.long_path, node.key)
    return _select(
        table,
        key=expressions.text(expressions.rest(path, literal_column("2"))),
        value=_readable(expressions, expressions.rest(node.value, func.length(node.value) - node.value_bytes)),
        dir=node.value_bytes.is_(None),
        created_index=node.created_index,
        modified_index=node.modified_index,
        expiration=expressions.time(func.nullif(node.expires_ns, 0, type_=BigInteger) // 10**9),
    ).where(path >= expressions.constant(b"/1/"), path < expressions.constant(b"/10"))


def _members(expressions: Expressions) -> Select[Any]:
    table = buckets[Bucket.MEMBERS]
    texts = {name: expressions.member_text(table.c[name]) for name in ("name", "peer_urls", "client_urls")}
    return _select(table, id=expressions.ascii(table.c.key), **texts, is_learner=table.c.is_learner)


def _store(expressions: Expressions) -> Select[Any]:
    meta = buckets[Bucket.META].c
    number = select(cast(expressions.ascii(meta.value), BigInteger).label("number"))
    names = "revision", "compact_revision"
    mark = select(
        *(number.where(meta.key == expressions.constant(name.encode())).label(name) for name in names)
    ).subquery("mark")
    revision, compacted = mark.c
    return _select(
        mark,
        revision=revision,
        time=_if_dated(expressions, revision, expressions.time_of(revision)),
        compact_revision=compacted,
        compact_time=_if_dated(expressions, compacted, expressions.time_of(compacted)),
    )


def _if_dated(expressions: Expressions, revision: Value, time: Value) -> Value:
    """``time``, or NULL if the main revision is undated; see :mod:`twistedkv.storage.mvcc.undated`."""
    record = buckets[Bucket.META].alias("undated")
    key, value = record.c["key", "value"]
    is_range = (key > expressions.constant(undated.PREFIX)) & (key < expressions.constant(undated.PREFIX + b":"))
    first = cast(expressions.ascii(func.substr(key, len(undated.PREFIX) + 1)), BigInteger)
    last = cast(expressions.ascii(func.substr(value, 1, undated.DIGITS)), BigInteger)
    # The first subquery runs only once, and saves the second one for most rows.
    newest = select(func.max(last)).where(is_range).scalar_subquery()
    containing = select(func.count()).where(is_range, revision.between(first, last)).correlate_except(record)
    return case((case((revision <= newest, containing.scalar_subquery()), else_=0) == 0, time))


def _last_indexed(dialect: Dialect) -> Value:
    """The last revision in ``key_revisions``. All later rows of ``revisions`` are missing there, and no others."""
    latest, entry = revisions.alias("latest").c, key_revisions.c
    same = select(entry.revision).where(dialect.equal(entry.key, latest.key), entry.revision == latest.revision)
    found = select(latest.revision).where(latest.revision == same.scalar_subquery())
    return func.coalesce(found.order_by(latest.revision.desc()).limit(1).scalar_subquery(), 0)


def _readable(expressions: Expressions, value: Value) -> Value:
    is_sealed = func.substr(value, 1, len(MARK)) == expressions.constant(MARK)
    return case((is_sealed, literal_column("'encrypted'")), else_=expressions.text(value))


def _lease(expressions: Expressions) -> Value:
    return case((_change.c.lease != 0, expressions.lease_id(_change.c.lease)))
