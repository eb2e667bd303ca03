"""The copy of the keys that a standby has, beside a member of the test that changes the database."""

from random import Random
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from tests.support.examples import examples
from tests.support.members.replayed import CONFIG, FIRST, SECOND, Member, random_log
from twistedkv.pb.auth_pb2 import UserAddOptions
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import ConfChange
from twistedkv.pb.rpc_pb2 import AuthUserAddRequest, CompactionRequest, DeleteRangeRequest, PutRequest
from twistedkv.server.snapshot.load import load_state
from twistedkv.state.apply import META_INSTALLED, Applier
from twistedkv.state.cluster.members import bootstrap_changes
from twistedkv.storage.backend import Bucket
from twistedkv.storage.mvcc.store import META_COMPACTION_DONE
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.log import keyreplica
from twistedkv.storage.sql.log.keyreplica import KeyReplica


class WatchedMember(Member):
    """A member whose database another process reads, a few steps after each change."""

    def __init__(self, scratch: Any, limit_bytes: int, dice: Random) -> None:
        super().__init__(1 << 20)
        self.scratch = scratch
        self.database = scratch.dialect()
        self.backend = SQLBackend(self.database)  # type: ignore[assignment]
        self.backend.open()
        self.replica = KeyReplica(scratch.dialect(), limit_bytes, META_INSTALLED)
        self._dice = dice

    def flush(self) -> None:
        super().flush()
        self.read()

    def sweep(self) -> None:
        self.flush()
        compacted, after = self.applier.store.compacted, 0
        while compacted > 0:
            _, after = self.backend.compact(compacted - 1, after, 3)
            self.read()
            if not after:
                self.applier.store.record(Bucket.META, META_COMPACTION_DONE, b"%d" % compacted)
                return

    def read(self) -> None:
        """Let the other process take some steps."""
        for _ in range(self._dice.choice((0, 0, 0, 0, 0, 1, 20))):
            self.replica.update()

    def put(self, key: bytes) -> None:
        """Put a key, which is in the database then."""
        self.feed(InternalRaftRequest(put=PutRequest(key=key)).SerializeToString())
        Member.flush(self)

    def delete(self, key: bytes) -> None:
        """Delete a key."""
        self.feed(InternalRaftRequest(delete_range=DeleteRangeRequest(key=key)).SerializeToString())

    def compact(self) -> None:
        """Compact at the current revision. The rows are not deleted yet."""
        revision = self.applier.store.revision
        self.feed(InternalRaftRequest(compaction=CompactionRequest(revision=revision)).SerializeToString())

    def catch_up(self) -> None:
        """Let the other process read everything."""
        while not self.replica.update():
            pass

    def finish(self) -> list[bytes]:
        """The keys that the other process takes over."""
        keys = self.replica.finish()
        assert keys is not None
        return list(keys.index)

    def close(self) -> None:
        self.replica.close()
        self.backend.close()


class KeyReplicaMixin:
    """For a test case that has ``new_scratch``."""

    def setUp(self) -> None:
        self.patch(keyreplica, "ROWS_PER_STEP", 3)
        self.patch(keyreplica, "KEYS_PER_STEP", 2)

    def member(self, limit_bytes: int = 0, seed: int = 1) -> WatchedMember:
        member = WatchedMember(self.new_scratch(), limit_bytes, Random(seed))
        self.addCleanup(member.close)
        return member

    @examples(4)
    @given(st.integers(0, 1 << 32), st.integers(0, 100), st.sampled_from((0, 1 << 20)))
    def test_it_equals_a_fresh_load(self, seed: int, length: int, limit_bytes: int) -> None:
        """After any history, the state with the keys of the replica is the one that is loaded from the database."""
        member = WatchedMember(self.new_scratch(), limit_bytes, Random(seed))
        try:
            for change in map(ConfChange.FromString, bootstrap_changes([FIRST, SECOND])):
                member.feed(change)
            random_log(Random(seed), length, member)
            user = AuthUserAddRequest(name="alice", options=UserAddOptions(no_password=True))
            member.feed(InternalRaftRequest(auth_user_add=user).SerializeToString())
            for key in (b"b", b"z"):  # the second deletion is compacted at the next revision only
                member.put(key)
                member.delete(key)
            member.compact()
            member.sweep()
            keys = member.replica.finish()
            assert keys is not None
            fresh, prepared = load_state(member.backend, CONFIG), load_state(member.backend, CONFIG, keys)
            self.assertEqual(
                *(
                    [number for chunk in each.store.index.chunks for number in chunk.numbers]
                    for each in (prepared, fresh)
                )
            )
            self.assertIsNotNone(prepared.auth.find("alice"))
            states = []
            for loaded in (prepared, fresh):
                member.applier = Applier.of(loaded)
                states.append(member.state())
            self.assertEqual(states[0], states[1])
        finally:
            member.close()

    def test_unread_tombstones(self) -> None:
        """Keys whose tombstones are compacted before they were read are removed, however many are left."""
        member = self.member()
        for key in (b"a", b"b", b"c", b"d"):
            member.put(key)
        member.catch_up()
        for key in (b"b", b"c"):
            member.delete(key)
        member.put(b"c")
        member.put(b"d")
        member.compact()
        Member.flush(member)
        member.backend.compact(member.applier.store.revision - 1, 0, 100)
        self.assertEqual(member.finish(), [b"a", b"c", b"d"])

    def test_earlier_compaction(self) -> None:
        """The first copy is complete when all rows are read, unless a compaction may have deleted some meanwhile."""
        member = self.member()
        for key in (b"a", b"b"):
            member.put(key)
        member.compact()
        Member.flush(member)
        self.assertEqual([member.replica.update() for _ in range(3)], [False, False, True])
        member.sweep()
        Member.flush(member)
        member.replica.close()
        self.assertEqual([member.replica.update() for _ in range(2)], [False, True])
