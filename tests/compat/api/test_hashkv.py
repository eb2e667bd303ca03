"""Equal histories give the same HashKV as in etcd."""

from random import Random

from tests.support.clients.v3 import GrpcioClient
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import Etcd37Process, EtcdProcess
from tests.support.storage.hashes import hash_kv
from tests.support.storage.requests import Requests
from tests.unit.storage.world import World, outcome, passes_check
from twistedkv.pb.rpc_pb2 import CompactionRequest, HashKVRequest, HashKVResponse, PutRequest, RangeRequest, TxnRequest
from twistedkv.server.persistence.sweeper import MAX_HASHES
from twistedkv.storage.mvcc.hashkv import KVHash

_SEEDS = (1, 2, 3)
_STEPS = 120


class HashKVTests(ServerCase):
    """Compares the store, without a server, with etcd."""

    def test_equal_histories_hash_equally(self) -> None:
        """After each few random writes and compactions, the hashes of all available revisions equal etcd's."""
        for seed in _SEEDS:
            for kind in (EtcdProcess, Etcd37Process):
                (etcd,) = self.start(kind, plaintext=True)
                self.run_history(self.client(etcd), Random(seed))
                etcd.kill9()

    def run_history(self, client: GrpcioClient, dice: Random) -> None:
        """Send a random history to both, and compare hashes from time to time."""
        world, requests = World(), Requests(dice)
        kept: list[KVHash] = []  # hashes made by compactions
        for step in range(_STEPS):
            requests.revision = world.store.revision
            request = requests.any()
            if isinstance(request, RangeRequest) or (isinstance(request, TxnRequest) and not passes_check(request)):
                continue
            if "lease" in str(request) or "ignore_" in str(request):
                continue  # leases are not the same on both sides, and etcd panics on some ignore_value
            if isinstance(request, CompactionRequest):
                if not request.revision:
                    continue  # after such a one HashKV(0) of etcd gives its hash, instead of today's
                request.physical = True
            reply = client.call(request)
            before = world.store.compacted
            done = outcome(world.send, request)
            if world.store.compacted > before:
                kept.append(KVHash(world.store.compacted, before, compacting=True))
                world.flush()
                while kept[-1].advance(world.backend, 7):
                    pass
                world.compact_rows()
            refusal = "" if isinstance(done, tuple) else done.text
            self.assertEqual(reply.text, refusal, request)
            if step % 5 == 0:
                self.compare_hashes(client, world, kept)
        self.assertTrue(kept)
        client.call(PutRequest(key=b"last"))
        world.send(PutRequest(key=b"last"))
        self.compare_hashes(client, world, kept)

    def compare_hashes(self, client: GrpcioClient, world: World, kept: list[KVHash]) -> None:
        """Compare the hashes of the current revision, of each one since the last compaction, and of the last
        compactions."""
        world.flush()
        for made in kept[-MAX_HASHES:]:
            answer = client.call(HashKVRequest(revision=made.revision)).message
            assert isinstance(answer, HashKVResponse)
            self.assertEqual((answer.hash, answer.compact_revision), (made.value, made.compacted), made.revision)
        store = world.store
        for revision in (0, *range(max(store.compacted, store.revision - 5, 0) + 1, store.revision + 1)):
            answer = client.call(HashKVRequest(revision=revision)).message
            assert isinstance(answer, HashKVResponse)
            ours = hash_kv(world.backend, revision or store.revision, store.compacted, chunk=7)
            self.assertEqual((answer.hash, answer.compact_revision), (ours, store.compacted), f"at {revision}")
