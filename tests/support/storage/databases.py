"""An empty SQL database for each test, and other programs that use it beside the member."""

import os
import sqlite3
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

from sqlalchemy import URL, make_url
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.storage.backend import Batch, RevisionTime
from twistedkv.storage.postgresql.dialect import PostgreSQL
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.sqlite import SQLite

if TYPE_CHECKING:
    _Base = SynchronousTestCase
else:
    _Base = object  # no TestCase, so that trial does not run the mixins themselves

Rows = Sequence[tuple[object, ...]]


def sqlite_at(path: Path | str) -> SQLBackend:
    """Create a backend for the file at ``path``."""
    return SQLBackend(SQLite(make_url(f"sqlite:///{path}")))


def start_python(program: str, *arguments: str | Path) -> subprocess.Popen[bytes]:
    """Start ``program`` in a process that can import our modules, with pipes for its input and output."""
    return subprocess.Popen(
        [sys.executable, "-c", program, *arguments],
        env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )


def run_python(program: str, *arguments: str) -> tuple[int, str]:
    """Run ``program`` like :func:`start_python`. Returns its exit status and its error output."""
    with start_python(program, *arguments) as process:
        _, errors = process.communicate()
    return process.returncode, errors.decode()


class OnDatabase(_Base):
    """A mixin that provides an empty database. Its subclass for a type of database sets ``url`` before ``setUp``."""

    name: str  # as in the documentation
    url: URL

    @property
    def storage(self) -> str:
        """The value of ``--storage`` for this database."""
        return self.url.render_as_string(hide_password=False)

    def make_backend(self) -> SQLBackend:
        """Return a backend on the database, not opened."""
        return SQLBackend(SQLite(self.url) if self.url.drivername == "sqlite" else PostgreSQL(self.url))

    def open_backend(self) -> SQLBackend:
        """Return a backend that is open until the end of the test."""
        backend = self.make_backend()
        backend.open()
        self.addCleanup(backend.close)
        return backend

    def select(self, query: str) -> Rows:
        """Run a query in a session that can only read."""
        raise NotImplementedError

    def execute(self, *statements: str) -> None:
        """Run other statements. In SQLite, the backend must be closed."""
        raise NotImplementedError


class WithBackend(OnDatabase):
    """A mixin that also opens the database."""

    def setUp(self) -> None:
        super().setUp()
        self.backend = self.open_backend()

    def set_times(self, seconds: Mapping[int, int]) -> None:
        """Record the first main revision of some seconds."""
        self.backend.write(Batch(times=[RevisionTime(*each) for each in seconds.items()]))


class OnSQLite(OnDatabase):
    """The database is a file."""

    name = "SQLite"

    def setUp(self) -> None:
        self.path = Path(self.mktemp()).resolve()
        self.url = make_url(f"sqlite:///{self.path}")
        super().setUp()

    def select(self, query: str) -> Rows:
        with closing(sqlite3.connect(f"{self.path.as_uri()}?mode=ro", uri=True)) as connection:
            return connection.execute(query).fetchall()

    def execute(self, *statements: str) -> None:
        with closing(sqlite3.connect(self.path, isolation_level=None)) as connection:
            for statement in statements:
                connection.execute(statement)


def with_unix_times(rows: Rows) -> Rows:
    """The rows with each time as a number, because SQLite has no type for it."""
    return [tuple(map(_unix_time, row)) for row in rows]


def _unix_time(value: object) -> object:
    if isinstance(value, str):
        try:
            value = datetime.strptime(value, "%Y-%m-%d %H:%M:%S").replace(tzinfo=UTC)
        except ValueError:
            return value
    return value.timestamp() if isinstance(value, datetime) else value
