"""Runs the contract of the log, with a new database for each test, on the server that ``TINYLOG_URL`` names.

The contract checks that another connection sees each append, that the locks exclude other sessions, and that a process
continues after a lost session unless another one has taken over. It does not crash the server.
"""

import os
from uuid import uuid4

from sqlalchemy import URL, NullPool, create_engine, make_url
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.storage.contract.log import LogContract
from twistedkv.storage.sql.log.dialect import LogDialect
from twistedkv_tinylog import LOCKS, WAL, plugin

SERVER = os.environ["TINYLOG_URL"]  # such as tinylog+psycopg2://postgres@localhost/postgres


def run(url: URL, statement: str) -> None:
    with create_engine(url, isolation_level="AUTOCOMMIT", poolclass=NullPool).connect() as connection:
        connection.exec_driver_sql(statement)


class TinyLogTests(LogContract, SynchronousTestCase):
    def setUp(self) -> None:
        server, name = plugin.make(SERVER).dialect.url, f"test_{uuid4().hex}"
        run(server, f"CREATE DATABASE {name}")
        self.addCleanup(run, server, f"DROP DATABASE {name} WITH (FORCE)")
        self.url = make_url(SERVER).set(database=name).render_as_string(hide_password=False)
        super().setUp()

    def make_dialect(self) -> LogDialect:
        dialect = plugin.make(self.url).dialect
        assert isinstance(dialect, LogDialect)
        return dialect

    def end_wal_session(self) -> None:
        run(self.make_dialect().url, f"SELECT pg_terminate_backend(pid) {LOCKS} AND objid = {WAL}")
