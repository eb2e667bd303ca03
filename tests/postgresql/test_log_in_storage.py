"""Members that keep everything in PostgreSQL, also their Raft log, and lose their own disk whenever they are killed."""

import time
from random import Random

from tests.postgresql.membercase import DisklessProcess, LogInStorageCase
from tests.support.clients.v3 import GatewayClient
from tests.support.load.crash import CrashTest
from tests.support.security.encryption import OLD, write_keys
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import connect
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.storage.postgresql.dialect import LOCK_WAIT_S
from twistedkv.storage.postgresql.locks import ADVISORY_LOCK, WAL_LOCK, key_of

WRITES = 100  # The number of acknowledged writes between two disturbances.


class LogInStorageTests(LogInStorageCase):
    def test_the_url_is_enough(self) -> None:
        """After a lost session, a crash of the database server and kill -9, the member has every acknowledged write.
        It is the same member, although its data directory was empty."""
        (member,) = self.start(DisklessProcess, options=self.options())

        def disturb() -> None:
            self.database.end_locked_sessions()
            test.auditor.wait_for(test.auditor.acknowledged + WRITES, HANG_S)
            self.database.kill_a_session()  # the server then ends all others, too, and recovers from its log
            test.auditor.wait_for(test.auditor.acknowledged + WRITES, HANG_S)

        test = CrashTest(member, Random(2), writers=4, disturb=disturb)
        before = self.member_id(member)
        test.round(1)
        self.assertEqual(self.member_id(member), before)
        self.assertFalse((member.directory / "data" / "wal").exists())

    def test_repair(self) -> None:
        """A member fills its damaged tables again from the log in the same database, also with a new data directory,
        and although the check of its encryption key reads the damaged row."""
        (member,) = self.start(DisklessProcess, options=(*self.options(), write_keys(self.directory / "keys", OLD)))
        self.put(member, b"key", b"1000")
        member.stop()
        member.kill9()
        with connect(self.database.url) as connection:
            self.assertEqual(connection.execute("UPDATE revisions SET value = '9000'").rowcount, 1)
        member.start()
        self.assertEqual(self.get(member, b"key"), [b"1000"])

    def test_an_outage(self) -> None:
        """While the database server is down, health checks and the log say so, and later everything continues.
        The database server also decides about fsync."""
        (member,) = self.start(TwistedkvProcess, options=(*self.options(), "--unsafe-no-fsync"), plaintext=True)
        self.assertIn("--unsafe-no-fsync has no effect, because the log is in the database", member.log_tail())

        def health() -> tuple[int, bytes]:
            client = GatewayClient(member)
            try:
                status, _, body = client.call_raw("GET", "/health")
            finally:
                client.close()
            return status, body

        self.assertEqual(health()[0], 200)
        self.database.stop()
        until("the outage is noticed", lambda: b"the log's database is unavailable" in health()[1])
        self.assertIn("cannot write to the log, retrying: the log's database is unavailable: postg", member.log_tail())
        self.database.start()
        until("the member has recovered", lambda: health()[0] == 200)
        self.put(member, b"key", b"value")

    def test_old_revisions_during_an_outage(self) -> None:
        """A read that needs the database is UNAVAILABLE and does not name it, also while changes wait for it."""
        (member,) = self.start(TwistedkvProcess, options=self.options()[1:], plaintext=True)
        for value in (b"1", b"2"):
            self.put(member, b"key", value)
        member.restart()  # Otherwise the replaced value would come from the cache.
        client, old = self.client(member), pb.RangeRequest(key=b"key", revision=2)
        self.assertEqual(client.call(old).code, 0)
        self.database.stop()
        for _ in range(2):
            answer = client.call(old)
            self.assertEqual(answer.code, 14)
            self.assertNotIn("postgres", repr(answer))
            self.put(member, b"key", b"3")
        self.database.start()
        until("the member has recovered", lambda: client.call(old).code == 0)

    def test_a_log_on_disk_is_moved(self) -> None:
        """The first start with the option moves the log into the database. Without it, the member then refuses."""
        options = self.options()
        (member,) = self.start(TwistedkvProcess, options=[each for each in options if each != "--log-in-storage"])
        self.put(member, b"key", b"value")
        log = member.directory / "data" / "wal"
        self.assertTrue(log.exists())
        before = self.member_id(member)
        member.stop()
        without, member.options = member.options, options
        member.start()
        self.assertFalse(log.exists())
        self.assertEqual((self.member_id(member), self.get(member, b"key")), (before, [b"value"]))
        member.stop()
        member.options = without
        self.assertIn("add --log-in-storage", member.run_to_end().stderr)

    def test_stop_while_waiting(self) -> None:
        """A process that waits for a lock of the database ends as soon as it is stopped."""
        (member,) = self.start(TwistedkvProcess, options=self.options())
        for number, lock in enumerate((WAL_LOCK, ADVISORY_LOCK), 1):
            member.stop()
            with connect(self.database.url) as other:
                other.execute("SELECT pg_advisory_lock(%s)", [key_of(lock, other.execute)])
                member.spawn()
                until("it waits", lambda number=number: member.log_tail().count("waiting for another") == number)  # type: ignore[misc]
                began_s = time.monotonic()
                self.assertEqual(member.stop(), 0)
                self.assertLess(time.monotonic() - began_s, LOCK_WAIT_S / 2)
