"""What a session learns about a node of a Galera cluster that does not answer."""

from __future__ import annotations

import os
import signal
from concurrent.futures import ThreadPoolExecutor

from twisted.trial.unittest import SynchronousTestCase

from tests.support.mysql import WAIT_S, galera, new_database, run
from tests.support.servers.cluster import until
from twistedkv.storage.mysql.dialect import MySQL
from twistedkv.storage.mysql.driver import Error
from twistedkv.storage.mysql.url import parse
from twistedkv.storage.sql.remote.liveness import Finding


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
            self.assertIs(idle.ask_server(None), Finding.IDLE)

            other.process.send_signal(signal.SIGSTOP)
            os.waitpid(other.process.pid, os.WUNTRACED)
            commit = threads.submit(session.execute, "INSERT INTO numbers VALUES (1)")
            until("the commit waits", lambda: session.ask_server(None) is Finding.WORKING, WAIT_S)
            until("the quorum is lost", lambda: idle.ask_server(None) is Finding.NO_QUORUM, WAIT_S)
            self.assertRaises(Error, commit.result, WAIT_S)

            ours.process.send_signal(signal.SIGSTOP)
            os.waitpid(ours.process.pid, os.WUNTRACED)
            self.assertIs(idle.ask_server(None), Finding.SILENT)
