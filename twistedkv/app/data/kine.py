"""Reads the table of kine, in which k3s keeps its data, and converts it into batches for our database. Blocks.

The table has a row for each change, whose ``id`` is the revision. All keys that kine's clients see are kept, also
``/bootstrap/…``, where k3s has its certificates, and ``/registry/health``, which kine creates itself.

Source: kine 0.17, ``pkg/drivers``, ``pkg/logstructured`` and ``pkg/server``.
"""

import os
import re
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, NamedTuple
from urllib.parse import quote, urlencode

from sqlalchemy import Connection, Row, column, func, inspect, select, table
from sqlalchemy.exc import SQLAlchemyError

from twistedkv.app.data.urls import canonical_storage, open_backend, without_password
from twistedkv.server.etcdfiles.database import BATCH_BYTES, BATCH_ROWS, ClusterPart, cluster_records, meta_records
from twistedkv.server.snapshot.memberdata import ROW_BYTES
from twistedkv.state.lease import StoredLease, encode_record, record_key
from twistedkv.state.v2.records import load_store
from twistedkv.state.v2.tree import V2Store
from twistedkv.storage.backend import MAX_MAIN, BackendError, Batch, Bucket, RevisionRow, pack
from twistedkv.storage.mysql import url as mysqlurl
from twistedkv.storage.postgresql import url as postgresqlurl
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.dialect import Dialect

# The table must stay unchanged for this long. Even an idle API server renews its lease every 10 s.
QUIET_S: Final = 11.0
# The maximum number of revisions without a row in kine's table. Each of them needs a row in our history.
MAX_MISSING: Final = 1_000_000

_POLL_S: Final = 0.2
_DEFAULT_DATABASE: Final = "kubernetes"
_DEFAULT_ENDPOINTS: Final = {  # The endpoints that kine uses if it is given only a scheme.
    "sqlite": "./db/state.db",
    "mysql": "root@unix(/var/run/mysqld/mysqld.sock)/",
    "postgres": "postgres:postgres@localhost/",
    "postgresql": "postgres:postgres@localhost/",
}
# Go's driver also takes a network without an address, and no network at all.
_MYSQL_NETWORKS: Final = {"": "tcp(127.0.0.1)", "tcp": "tcp(127.0.0.1)", "unix": "unix(/tmp/mysql.sock)"}
_MYSQL: Final = re.compile(
    r"(?P<login>.*@)?(?P<network>[^@/()]*)(\((?P<address>[^()]*)\))?/(?P<database>[^/?@]*)(\?(?P<query>[^@]*))?",
    re.DOTALL,
)
_PGX_PARAMETERS: Final = ("default_query_exec_mode", "statement_cache_capacity", "description_cache_capacity")
_COMPACTION: Final = "compact_rev_key"  # The name of kine's own row, which has the compact revision in prev_revision.
# kine's clients see this row under the name above. Its value is stored as version|value.
_CLIENTS_COMPACTION: Final = "compact_rev_key_apiserver"
_KINE: Final = table(
    "kine", *map(column, ("id", "name", "created", "deleted", "create_revision", "prev_revision", "lease", "value"))
)
_LAST: Final = select(func.coalesce(func.max(_KINE.c.id), 0))
_BYTES: Final = func.length(_KINE.c.name) + func.coalesce(func.length(_KINE.c.value), 0) + ROW_BYTES


def storage_url(endpoint: str) -> str:
    """Convert a path, or k3s' ``--datastore-endpoint``, into our URL of the same database.

    Raises:
        BackendError: it is not an endpoint of kine's SQL drivers.
    """
    scheme, slashes, rest = endpoint.partition("://")
    # Text with "=" or "@" may be a login rather than a path.
    if not slashes and (os.path.exists(endpoint) or not re.search("[=@]", endpoint)):
        return f"sqlite:///{os.path.abspath(endpoint)}"
    if slashes and not rest:
        rest = _DEFAULT_ENDPOINTS.get(scheme, "")
        endpoint += rest
    if scheme == "sqlite":  # The path begins after two slashes, and the parameters are those of Go's driver.
        return f"sqlite:///{os.path.abspath(rest.removeprefix('file:').partition('?')[0])}"
    if scheme in ("mysql", "mariadb"):
        return _mysql_url(scheme, rest)
    if scheme not in postgresqlurl.SCHEMES:
        raise BackendError("--kine needs the path of state.db, or a URL with sqlite://, postgres:// or mysql://")
    try:
        parameters = postgresqlurl.parse(endpoint).parameters
    except ValueError as error:
        raise BackendError(f"bad URL for --kine: {error}") from error
    parameters["dbname"] = parameters.get("dbname", _DEFAULT_DATABASE).lower()
    schema = parameters.pop("search_path", "")
    if schema:  # libpq does not pass unknown parameters to the server.
        parameters["options"] = f"{parameters.get('options', '')} -csearch_path={schema}".lstrip()
    known = {name: value for name, value in parameters.items() if name not in _PGX_PARAMETERS}
    return f"postgresql://?{urlencode(known, quote_via=quote)}"


def _mysql_url(scheme: str, source_name: str) -> str:
    """Fill in the defaults of kine and of its driver. Our usual spelling of a URL is accepted, too."""
    found = _MYSQL.fullmatch(source_name)
    if found is None:
        raise BackendError("bad URL for --kine: write it like mysql://user:password@tcp(host:3306)/database")
    parts = found.groupdict("")
    network = parts["network"]
    if network in ("tcp4", "tcp6"):
        network = "tcp"
    if parts["address"]:
        server = f"{network}({parts['address']})"
    # This is our spelling, in which the password is percent-encoded.
    elif re.search("(^|&)unix[-_]socket=", parts["query"]):
        server = network
    else:
        server = _MYSQL_NETWORKS.get(network, network)
    query = f"?{parts['query']}" if parts["query"] else ""
    url = f"{scheme}://{parts['login']}{server}/{parts['database'] or _DEFAULT_DATABASE}{query}"
    try:
        mysqlurl.parse(url)
    except ValueError as error:
        raise BackendError(f"bad URL for --kine: {error}") from error
    return url


def check_other_file(url: str, storage: str) -> None:
    """Refuse to import into kine's own file. On a server, our tables may be in the same database as kine's table.

    Raises:
        BackendError: ``url``, from :func:`storage_url`, is a file, and ``storage`` is the same one.
    """
    if url.startswith("sqlite:") and canonical_storage(url) == canonical_storage(storage):
        raise BackendError(f"{url} is the file of kine; choose another --storage")


@contextmanager
def open_kine(url: str) -> Iterator[KineTable]:
    """Make sure that nobody writes to the table, which takes :data:`QUIET_S`, and begin to read it.

    Args:
        url: the result of :func:`storage_url`.

    Raises:
        BackendError: the database cannot be read, has no data of kine, or kine is running.
    """
    backend = open_backend(url)
    assert isinstance(backend, SQLBackend)
    dialect, name = backend.dialect, without_password(url)
    with _connected(dialect) as connection:
        last = connection.scalar(_LAST) if inspect(connection).has_table(_KINE.name) else 0
        if not last:
            raise BackendError(f"{name} has no data of kine")
        deadline = time.monotonic() + QUIET_S
        while time.monotonic() < deadline:
            time.sleep(_POLL_S)  # noqa: TID251  the command has no reactor
            _check_unchanged(connection, name, last)
        dialect.begin_reading(connection, [_KINE.name])
        yield KineTable(connection, dialect, name, int(last))


class _LiveKey(NamedTuple):
    revision: int
    create_revision: int
    version: int
    ttl_s: int


class KineTable:
    """Reads kine's table in one transaction; a :class:`~twistedkv.server.snapshot.memberdata.MemberDataSource`.

    Needs memory for the names of all live keys, but not for their values.

    Args:
        connection: a connection on which the transaction has begun.
        name: the name of the database, for error messages.
        last: the highest ``id``.
    """

    def __init__(self, connection: Connection, dialect: Dialect, name: str, last: int) -> None:
        self._connection = connection
        self._dialect = dialect
        self._name = name
        self._last = last
        self._live: dict[bytes, _LiveKey] = {}
        self._keys: dict[int, bytes] = {}  # The live keys by their revision.
        compacted = connection.scalar(select(func.max(_KINE.c.prev_revision)).where(_KINE.c.name == _COMPACTION))
        self._compacted = int(compacted or 0)
        self.revision = max(last, self._compacted)
        if self.revision > MAX_MAIN:
            raise BackendError(f"{name}: revision {self.revision} is too high; the highest is {MAX_MAIN}")
        recent = connection.execute(select(func.count()).where(_KINE.c.id > self._compacted)).scalar_one()
        missing = last - self._compacted - recent
        if missing > MAX_MISSING:  # Drop the history, because filling its gaps would take too many rows.
            self._compacted = last
        self.size_bytes = int(connection.scalar(select(func.sum(_BYTES))) or 0)
        # The identity changes whenever the table does.
        self.identity = f"{name} {last} {self._compacted} {self.size_bytes}".encode()

    def v2_store(self) -> V2Store:
        """An empty store, because kine has no v2 API."""
        return load_store({}, {}, 0)

    def batches(self, cluster: ClusterPart, marks: Mapping[bytes, bytes], bump_revision: int = 0) -> Iterator[Batch]:
        """Yield all rows and records. May be called once; ``bump_revision`` is not supported.

        Raises:
            BackendError: the table cannot be read, or was changed meanwhile.
        """
        batch, size = Batch(), 0
        try:
            for row in self._history():
                batch.rows.append(row)
                size += len(row.key) + len(row.value)
                if len(batch.rows) >= BATCH_ROWS or size >= BATCH_BYTES:
                    yield batch
                    batch, size = Batch(), 0
        except SQLAlchemyError as error:  # Otherwise the target database would report the error as its own.
            raise _failure(self._dialect, error) from error
        with _connected(self._dialect) as connection:  # The transaction does not see later rows.
            _check_unchanged(connection, self._name, self._last)
        # kine's lease ID is the TTL. As after a restart of kine, the time begins again.
        for ttl_s in {key.ttl_s for key in self._live.values()} - {0}:
            batch.records[Bucket.LEASES, record_key(ttl_s)] = encode_record(StoredLease(ttl_s, ttl_s))
        for bucket, key, value in cluster_records(cluster):
            batch.records[bucket, key] = value
        for name, text in {**meta_records(cluster, self.revision, self._compacted or -1), **marks}.items():
            batch.records[Bucket.META, name] = text
        yield batch

    def _history(self) -> Iterator[RevisionRow]:
        """The changes of keys. Each other revision after the compaction gets a row that only raises the revision."""
        before = max(self._compacted, 1)
        for found in self._rows():
            row = self._convert(found)
            gap_end = found.id + 1 if row is None else found.id
            for main in range(before + 1, gap_end):
                yield RevisionRow(pack(main), b"", 0, 0, 0, b"", False)
            before = max(before, found.id)
            if row is not None:
                yield row

    def _rows(self) -> Iterator[Row[Any]]:
        """All rows, ascending. The drivers load a whole result, so the sizes decide where each query ends."""
        number, after = _KINE.c.id, 0
        sizes = select(number, _BYTES).where(number <= self._last).order_by(number).limit(BATCH_ROWS)
        while True:
            page = self._connection.execute(sizes.where(number > after)).all()
            if not page:
                return
            total = 0
            for end, size in page:
                total += size or 0
                if total >= BATCH_BYTES or end == page[-1].id:
                    query = select(_KINE).where(number > after, number <= end).order_by(number)
                    yield from self._connection.execute(query).all()
                    after, total = end, 0

    def _convert(self, row: Row[Any]) -> RevisionRow | None:
        """Convert the next row. Returns None if it changes no key."""
        # Old tables in SQLite convert the name "1" to the number 1.
        main, name, value = row.id, str(row.name), bytes(row.value or b"")
        if name == _COMPACTION or not name:
            return None
        if name == _CLIENTS_COMPACTION:
            name, value = _COMPACTION, value.partition(b"|")[2] or b"0"
        key = name.encode()
        previous_key = self._keys.get(row.prev_revision, key)
        if not row.created and previous_key.lower() == key.lower():
            key = previous_key  # MySQL ignores the case of names, so a deletion of "A" has deleted "a".
        before = self._live.pop(key, None)
        if before is not None:
            del self._keys[before.revision]
        if row.deleted:  # This includes the rows "gap-N", with which kine fills unused IDs.
            return None if before is None else RevisionRow(pack(main), key, 0, 0, 0, b"", True)
        # kine has no versions. They are counted from the oldest row that is left.
        if before is not None:
            created, version = before.create_revision, before.version + 1
        elif not row.created and 0 < (row.create_revision or 0) < main <= self._compacted:
            created, version = row.create_revision, 2
        else:
            created, version = main, 1
        ttl_s = max(row.lease or 0, 0)
        self._live[key] = _LiveKey(main, created, version, ttl_s)
        self._keys[main] = key
        return RevisionRow(pack(main), key, created, version, ttl_s, value, False)


@contextmanager
def _connected(dialect: Dialect) -> Iterator[Connection]:
    """Open a connection that cannot write."""
    try:
        with dialect.foreign_engine().connect() as connection:
            yield connection
    except (SQLAlchemyError, ImportError) as error:
        raise _failure(dialect, error) from error


def _failure(dialect: Dialect, error: Exception) -> BackendError:
    """Convert an error of the driver. The dialect's advice would send the operator to the target's URL."""
    return BackendError(dialect.explain(error).replace("--storage", "--kine"))


def _check_unchanged(connection: Connection, name: str, last: int) -> None:
    if connection.scalar(_LAST) != last:
        raise BackendError(f"{name}: kine is still writing to this database; stop k3s on all servers first")
