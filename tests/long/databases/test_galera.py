"""A member on a Galera cluster of three nodes."""

import contextlib
import shutil
from functools import partial
from random import Random

import pymysql

from tests.long.databases.databasecrashes import SEED, DatabaseCase
from tests.support.load.crash import CrashTest
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.mysql import Server, galera, new_database, run
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.storage.mysql.url import parse
from twistedkv.storage.sql.dialect import IN_USE

_CURRENT = "SET SESSION wsrep_sync_wait = 1"
_OWNER = "SELECT process FROM member_owner"


def _is_synced(node: Server) -> bool:
    return bool(run(node.url, "SHOW STATUS WHERE variable_name = 'wsrep_local_state_comment' AND value = 'Synced'"))


class GaleraTests(DatabaseCase):
    def setUp(self) -> None:
        super().setUp()
        cluster = galera(3)
        self.nodes = cluster.__enter__()
        self.addCleanup(cluster.__exit__, None, None, None)
        self.name = parse(new_database(self.nodes[0].url)).database
        self.storage = self.url(*self.nodes)

    def url(self, *nodes: Server) -> str:
        return f"mysql://root@{','.join(f'127.0.0.1:{node.port}' for node in nodes)}/{self.name}"

    def select(self, query: str) -> object:
        """Ask a node that runs, and wait for it to be part of a quorum."""
        node = next(node for node in self.nodes if node.process.poll() is None)
        answers: list[object] = []

        def is_answered() -> bool:
            with contextlib.suppress(pymysql.OperationalError):
                answers.append(run(self.url(node), _CURRENT, query))
            return bool(answers)

        until("the node answers", is_answered, HANG_S)
        return answers[0]

    def applied_index(self) -> object:
        return self.select("SELECT value FROM bucket_meta WHERE `key` = 'applied_index'")

    def kill_each_node(self) -> None:
        """Kill each node in turn, and so at least twice the one that the member uses."""
        owner = self.select(_OWNER)
        for node in self.nodes:
            self.wait_for_commit()
            node.kill()
            self.wait_for_writes()
            self.wait_for_commit()
            with self.auditor.hold:
                node.start()
                until("the node has joined", partial(_is_synced, node), HANG_S)
        self.assertEqual(self.select(_OWNER), owner)

    def test_nodes_are_killed(self) -> None:
        """The member goes on without each node and keeps its row, and no write is lost."""
        self.test = CrashTest(self.start_member(), Random(SEED), writers=1, auditor=self.auditor)
        self.test.disturb = self.kill_each_node
        self.test.round(0)

    def test_one_owner(self) -> None:
        """A rival on another node gets the database only from a suspended member, which then stops without a write."""
        member = self.start_member()
        rival = TwistedkvProcess(self.directory / "rival", member.tls, (f"--storage={self.url(self.nodes[1])}",))
        self.addCleanup(rival.kill9)
        self.assertEqual(self.client(member).call(pb.PutRequest(key=b"key")).code, 0)
        owner = self.select(_OWNER)
        self.assertIn(IN_USE, rival.run_to_end().stderr)
        self.assertEqual(self.select(_OWNER), owner)

        member.pause()
        shutil.rmtree(rival.directory, ignore_errors=True)
        shutil.copytree(member.directory / "data", rival.directory / "data")  # as if the volume had been moved
        rival.start()
        self.assertNotEqual(successor := self.select(_OWNER), owner)
        member.resume()
        self.assertEqual(member.wait_for_end(), 1)  # although no client writes to it

        self.assertEqual(self.client(rival).call(pb.PutRequest(key=b"key")).code, 0)
        revisions = "SELECT COUNT(*) FROM revisions"
        until("the rival commits", lambda: self.select(revisions) == [(2,)], HANG_S)
        self.assertEqual(self.select(_OWNER), successor)
