"""A base class for tests of the checks that compare the data of members."""

from typing import Any

from twisted.internet.defer import Deferred

from tests.support.members.askedpeers import Asked
from tests.support.members.membercase import PlayedCase, started
from twistedkv.pb.rpc_pb2 import CORRUPT, CompactionRequest, PutRequest
from twistedkv.server.tasks.background import BackgroundTasks
from twistedkv.server.tasks.corruption import HASHKV_PATH, MemberHash, hash_at
from twistedkv.storage.backend import BackendError

ME, B, C = 0xA, 0xB, 0xC


class ComparisonCase(PlayedCase):
    """The leader of a cluster with B and C, at revision 4."""

    def setUp(self) -> None:
        self.start(b"1", b"2", b"3")

    def start(self, *values: bytes, **options: str) -> None:
        self.play(started(ME), started(B), started(C), **options)
        for value in values:
            self.put(value)

    def task(self, name: str) -> Any:
        """One of the member's background tasks, not started yet."""
        task = BackgroundTasks(self.member).getServiceNamed(name)
        self.addCleanup(task.stopService)
        return task

    def put(self, value: bytes = b"v") -> None:
        self.apply(put=PutRequest(key=b"k", value=value))

    def compact(self, revision: int) -> None:
        self.apply(compaction=CompactionRequest(revision=revision))
        self.clock.pump([0.1] * 5)  # for deleting the rows

    def break_database(self) -> None:
        def fail(*_: object) -> None:
            raise BackendError("disk on fire")

        self.patch(self.station.backend, "records", fail)

    def hash(self, revision: int = 0) -> MemberHash:
        return self.successResultOf(Deferred.fromCoroutine(hash_at(self.member, revision)))

    def body(self, found: MemberHash, hash_revision: int = 0) -> bytes:
        """The answer of a member with this hash."""
        fields = f'"header":{{"revision":{found.revision}}},"hash":{found.hash}'
        fields += f',"compact_revision":{found.compact_revision}'
        return f'{{{fields},"hash_revision":{hash_revision or found.revision}}}'.encode()

    def asked(self) -> list[Asked]:
        """The requests for hashes to B and C."""
        self.turn()
        asked = self.peers.take()
        questions = [(each.member_id, each.method, each.path) for each in asked]
        self.assertEqual(questions, [(B, "GET", HASHKV_PATH), (C, "GET", HASHKV_PATH)])
        return asked

    def alarms(self) -> list[int]:
        self.turn()
        return [each.memberID for each in self.applier.alarms.listed(CORRUPT)]
