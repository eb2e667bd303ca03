"""What a session learns about a node of a Galera cluster that does not answer, and what follows from giving it up."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from twisted.trial.unittest import SynchronousTestCase

from tests.support.servers.cases.liveness import impatient
from tests.support.servers.faults.relay import Relay
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.mysql import WAIT_S, galera, new_database, run
from twistedkv.storage.backend import Batch, DatabaseUnavailableError
from twistedkv.storage.contract import EVERYTHING, put
from twistedkv.storage.mysql.dialect import MySQL
from twistedkv.storage.mysql.driver import Error
from twistedkv.storage.mysql.url import parse
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.remote import liveness
from twistedkv.storage.sql.remote.liveness import SessionStatus


class FindingTests(SynchronousTestCase):
    def test_other_node_freezes_and_then_this_one(self) -> None:
        """A commit that waits for the cluster is running, until the quorum is lost. Then the commit fails."""
        with ThreadPoolExecutor() as threads, galera(2) as (ours, other):
            url = new_database(ours.url)
            run(url, "CREATE TABLE numbers (number INT PRIMARY KEY)")
            dialect = MySQL(parse(url))
            session, idle = dialect.connect(), dialect.connect()
            self.addCleanup(session.close)
            self.addCleanup(idle.close)
            self.assertIs(idle.ask_server(None), SessionStatus.IDLE)

            other.process.send_signal(signal.SIGSTOP)
            os.waitpid(other.process.pid, os.WUNTRACED)
            commit = threads.submit(session.execute, "INSERT INTO numbers VALUES (1)")
            until("the commit waits", lambda: session.ask_server(None) is SessionStatus.WORKING, WAIT_S)
            until("the quorum is lost", lambda: idle.ask_server(None) is SessionStatus.NO_QUORUM, WAIT_S)
            self.assertRaises(Error, commit.result, WAIT_S)

            ours.process.send_signal(signal.SIGSTOP)
            os.waitpid(ours.process.pid, os.WUNTRACED)
            self.assertIs(idle.ask_server(None), SessionStatus.SILENT)


class LateCommitTests(SynchronousTestCase):
    def test_after_the_move_to_another_node(self) -> None:
        """A COMMIT that reaches the former node after the member has reconnected does not stop the member."""
        self.patch(liveness, "TICK_S", 0.02)
        self.patch(liveness, "ASK_EVERY_S", 0.1)
        with galera(2) as (former, other), closing(Relay(("127.0.0.1", former.port))) as relay:
            name = parse(new_database(former.url)).database
            with closing(SQLBackend(MySQL(parse(f"mysql://root@127.0.0.1:{relay.port}/{name}")))) as backend:
                backend.open()
                batch = Batch([put(1, b"key")])
                relay.freeze_connections(at=b"COMMIT")
                with impatient(SessionStatus.IDLE):
                    self.assertRaises(DatabaseUnavailableError, backend.write, batch)
                relay.target = ("127.0.0.1", other.port)
                backend.size()
                relay.thaw()
                relay.wait_for_server(WAIT_S)
                backend.size()
                backend.write(batch)
                self.assertEqual(backend.scan(0, EVERYTHING, 10), batch.rows)
