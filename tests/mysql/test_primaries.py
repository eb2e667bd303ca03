"""A URL with two MariaDB or MySQL servers whose roles change."""

from contextlib import closing

from twisted.trial.unittest import SynchronousTestCase

from tests.mysql.logcase import DURABLE
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.mysql import MYSQLD, UNSAFE, Server, new_database, run
from tests.support.servers.launchers.postgresql import refusing_port
from tests.support.storage import primaries
from twistedkv.storage.backend import Batch
from twistedkv.storage.contract import put
from twistedkv.storage.mysql.dialect import STATE_LOCK, MySQL
from twistedkv.storage.mysql.url import parse
from twistedkv.storage.sql.backend import SQLBackend


class PrimariesTests(primaries.TwoServers):
    def setUp(self) -> None:
        super().setUp()
        self.servers = []
        for _ in range(2):
            self.servers.append(Server(DURABLE))
            self.addCleanup(self.servers[-1].remove)
            run(self.servers[-1].url, "CREATE DATABASE kv")

    def url(self, *servers: int) -> str:
        names = ("127.0.0.1", "localhost")
        hosts = [f"{name}:{self.servers[server].port}" for name, server in zip(names, servers, strict=False)]
        return f"mysql://root@{','.join(hosts)}/kv"

    def set_read_only(self, server: int, is_read_only: bool) -> None:
        run(self.servers[server].url, f"SET GLOBAL read_only = {int(is_read_only)}")

    def test_becomes_a_replica(self) -> None:
        """After a switchover that has left the old primary writable, the member writes to the new one."""
        creator = self.opened(1)
        creator.close()
        holder = f"SELECT IS_USED_LOCK('{creator.dialect.lock_name(STATE_LOCK)}')"
        until("the lock is free", lambda: run(self.url(1), holder) == [(None,)])
        self.set_read_only(1, True)
        with closing(self.opened(0, 1)) as backend:
            ((mark,),) = run(self.url(0), "SELECT HEX(value) FROM bucket_meta WHERE `key` = 'session'")
            run(self.url(1), f"UPDATE bucket_meta SET value = X'{mark}' WHERE `key` = 'session'")  # as if replicated
            backend.write(Batch([put(1, b"a")]))
            self.set_read_only(1, False)
            change, source = ("REPLICATION SOURCE", "source") if MYSQLD else ("MASTER", "master")
            run(
                self.url(0),
                f"CHANGE {change} TO {source}_host = '127.0.0.1', {source}_port = {refusing_port(self)}",
                "START REPLICA SQL_THREAD",
            )

            def has_moved() -> bool:
                primaries.fails(backend.size)
                return run(self.url(1), "SELECT COUNT(*) FROM revisions") == [(1,)]

            until("the member has moved", has_moved)


class LoneServerTests(SynchronousTestCase):
    """The test has a server of its own."""

    def test_server_without_an_id(self) -> None:
        """MySQL then answers SHOW REPLICA STATUS with an error, which only means that it is no replica."""
        server = Server([*UNSAFE, "--server-id=0"])
        self.addCleanup(server.remove)
        with closing(SQLBackend(MySQL(parse(new_database(server.url))))) as backend:
            backend.open()
            self.assertGreater(backend.size().total, 0)
