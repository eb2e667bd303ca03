"""Runs the contract, with a new database for each test, on the server that ``TINYPG_URL`` names."""

import os
from uuid import uuid4

from sqlalchemy import NullPool, create_engine, make_url
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.storage.backend import Backend
from twistedkv.storage.contract import BackendContract
from twistedkv_tinypg import plugin

SERVER = make_url(os.environ["TINYPG_URL"])  # such as tinypg+psycopg2://postgres@localhost/postgres


def run(statement: str) -> None:
    url = SERVER.set(drivername=SERVER.drivername.replace("tinypg", "postgresql"))
    with create_engine(url, isolation_level="AUTOCOMMIT", poolclass=NullPool).connect() as connection:
        connection.exec_driver_sql(statement)


class TinyPGTests(BackendContract, SynchronousTestCase):
    def setUp(self) -> None:
        self.url = SERVER.set(database=f"test_{uuid4().hex}")
        run(f"CREATE DATABASE {self.url.database}")
        super().setUp()

    def tearDown(self) -> None:
        super().tearDown()
        run(f"DROP DATABASE {self.url.database} WITH (FORCE)")

    def make_backend(self) -> Backend:
        return plugin.make(self.url.render_as_string(hide_password=False))
