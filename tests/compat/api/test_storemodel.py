"""The model with which the crash tests audit a member gives the same hashes as etcd."""

from random import Random

from tests.support.load.crash import FAST_ELECTION
from tests.support.load.model import StoreModel
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import EtcdProcess
from twistedkv.pb import rpc_pb2 as pb


class ModelTests(ServerCase):
    def test_hash_of_a_compacted_history_is_etcds(self) -> None:
        """The model's HashKV equals etcd's after compactions, for keys that changed later, and for an empty store."""
        client = self.client(*self.start(EtcdProcess, options=FAST_ELECTION))
        model = StoreModel()
        random = Random(1)
        for number in range(40):
            key = random.choice([b"a", b"b", b"c"])
            if number >= 36 and model.live:
                key = min(model.live)  # in the end nothing is left
            if key in model.live and (random.random() < 0.3 or number >= 36):
                client.call(pb.DeleteRangeRequest(key=key))
                model.apply({key: None})
            elif number < 36:
                client.call(pb.PutRequest(key=key, value=b"%d" % number))
                model.apply({key: b"%d" % number})
            if number % 9 == 8:
                client.call(pb.CompactionRequest(revision=model.revision - 3, physical=True))
                model.compact(model.revision - 3)
            answer = client.call(pb.HashKVRequest()).message
            assert isinstance(answer, pb.HashKVResponse)
            self.assertEqual((answer.header.revision, answer.hash), (model.revision, model.hash_kv()), number)
        self.assertEqual(model.live, {})
