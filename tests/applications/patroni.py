"""Patroni's nodes, each with its PostgreSQL server."""

import contextlib
import json
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from tempfile import mkdtemp
from unittest import TestCase

import psycopg

from tests.applications.agent import HOST
from tests.applications.programs import patroni_packages
from tests.support.servers.launchers.postgresql import tools_directory, unprivileged
from tests.support.servers.launchers.processes import HANG_S, free_ports


class PatroniCluster:
    """Nodes that run in the directory :attr:`shared` until the end of a test."""

    def __init__(self, case: TestCase) -> None:
        self._case = case
        self.shared = Path(mkdtemp(prefix="twistedkv-patroni-"))  # PostgreSQL's user must be able to read it.
        self._case.addCleanup(shutil.rmtree, self.shared)
        shutil.copytree(patroni_packages(), self.shared / "packages")
        if user := unprivileged():
            shutil.chown(self.shared, user)
        self.databases: dict[str, int] = {}

    def start(self, name: str, store: Mapping[str, object], log: Path) -> None:
        """Start a node. ``store`` has its scope and the section for its configuration store."""
        api, self.databases[name] = free_ports(2)
        address = f"{HOST}:{self.databases[name]}"
        settings = {
            **store,
            "name": name,
            "restapi": {"listen": f"{HOST}:{api}", "connect_address": f"{HOST}:{api}"},
            "bootstrap": {"dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 8}},
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": str(self.shared / name),
                "bin_dir": str(tools_directory()),
                "pgpass": str(self.shared / f"{name}.pgpass"),
                "authentication": {each: {"username": each, "password": "a"} for each in ("superuser", "replication")},
                "parameters": {"unix_socket_directories": "", "fsync": "off"},
                "pg_hba": [f"host {database} all {HOST}/32 trust" for database in ("all", "replication")],
            },
            "watchdog": {"mode": "off"},
        }
        (self.shared / f"{name}.yml").write_text(json.dumps(settings))
        with log.open("wb") as output:
            process = subprocess.Popen(
                [Path(sys.executable).resolve(), "-m", "patroni", f"{name}.yml"],
                cwd=self.shared,
                env={"PYTHONPATH": str(self.shared / "packages"), "LANG": "C.UTF-8"},
                user=unprivileged(),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        self._case.addCleanup(process.wait, HANG_S)
        self._case.addCleanup(process.terminate)  # Patroni stops its database.

    def query(self, name: str, statement: str) -> object:
        """The first value of the result; None if there is none, or the database does not answer."""
        options = f"host={HOST} port={self.databases[name]} user=superuser dbname=postgres"
        with contextlib.suppress(psycopg.Error), psycopg.connect(options, autocommit=True) as connection:
            return connection.execute(statement).fetchall()[0][0]
        return None
