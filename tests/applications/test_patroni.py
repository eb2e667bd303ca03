"""Patroni elects its primary through the agents."""

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path
from tempfile import mkdtemp

import psycopg

from tests.applications.agent import HOST, AgentCase
from tests.applications.programs import patroni_packages
from tests.support.servers.cluster import until
from tests.support.servers.postgresql import tools_directory, unprivileged
from tests.support.servers.processes import HANG_S, free_ports
from tests.support.servers.relay import Relay


class PatroniTests(AgentCase):
    def setUp(self) -> None:
        super().setUp()
        self.shared = Path(mkdtemp(prefix="twistedkv-patroni-"))  # PostgreSQL's user must be able to read it.
        self.addCleanup(shutil.rmtree, self.shared)
        shutil.copytree(patroni_packages(), self.shared / "packages")
        if user := unprivileged():
            shutil.chown(self.shared, user)
        self.databases: dict[str, int] = {}

    def start_node(self, name: str, relay: Relay | None = None) -> None:
        agent, api, self.databases[name] = free_ports(3)
        self.start_agent(agent, "--consul-kv=service/", f"--node={name}", relay=relay)
        address = f"{HOST}:{self.databases[name]}"
        settings = {
            "scope": "shop",
            "name": name,
            "consul": {"host": f"{HOST}:{agent}", "register_service": True},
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
        with self.path(f"{name}.log").open("wb") as log:
            process = subprocess.Popen(
                [Path(sys.executable).resolve(), "-m", "patroni", f"{name}.yml"],
                cwd=self.shared,
                env={"PYTHONPATH": str(self.shared / "packages"), "LANG": "C.UTF-8"},
                user=unprivileged(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self.addCleanup(process.wait, HANG_S)
        self.addCleanup(process.terminate)  # Patroni stops its database.

    def query(self, name: str, statement: str) -> object:
        """The first value of the result; None if there is none, or the database does not answer."""
        options = f"host={HOST} port={self.databases[name]} user=superuser dbname=postgres"
        with contextlib.suppress(psycopg.Error), psycopg.connect(options, autocommit=True) as connection:
            return connection.execute(statement).fetchall()[0][0]
        return None

    def expect(self, **is_replica: bool) -> None:
        """Wait for these roles, and fail if there are two primaries meanwhile."""
        primaries = []

        def has_roles() -> bool:
            # The new primary is asked first, because the other order could see both without an overlap.
            roles = {name: self.query(name, "SELECT pg_is_in_recovery()") for name in reversed(self.databases)}
            primaries.append(list(roles.values()).count(False))
            return is_replica.items() <= roles.items()

        until(f"these nodes are replicas: {is_replica}", has_roles, patience_s=120)
        self.assertEqual(max(primaries), 1)

    def test_failover(self) -> None:
        """The primary's agent is cut off. The replica takes over, and the former primary follows it afterwards."""
        relay = self.start_relay()
        self.start_node("n1", relay)
        self.expect(n1=False)
        self.start_node("n2")
        self.expect(n1=False, n2=True)
        self.query("n1", "CREATE TABLE orders AS SELECT 1 AS number")
        until("the replica has the table", lambda: self.query("n2", "SELECT max(number) FROM orders") == 1)

        relay.freeze()
        self.expect(n2=False)
        relay.thaw()
        self.expect(n1=True, n2=False)
        self.query("n2", "INSERT INTO orders VALUES (2)")
        until("the former primary follows", lambda: self.query("n1", "SELECT max(number) FROM orders") == 2)
        history = partial(self.tkv, "get", "service/shop/history", "--print-value-only")
        until("the failover is recorded", lambda: bool(history().strip()))
        self.assertEqual(len(json.loads(history())), 1)
