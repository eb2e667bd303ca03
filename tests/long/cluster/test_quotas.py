"""Quotas on many keys, and in a cluster that is being upgraded."""

import time
from concurrent.futures import ThreadPoolExecutor

from tests.support.clients.quotas import set_quota, use_of
from tests.support.clients.v3 import GrpcioClient
from tests.support.load.manykeys import VALUE_BYTES, key_of, load_keys
from tests.support.measurement.pauses import Pauses
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.errors import Code
from twistedkv.pb.rpc_pb2 import PutRequest, RangeRequest

KEYS = 1_000_000
ROUNDS = 10
MAX_CPU_S = 0.02  # The member's CPU time for one Set. Visiting each key would take ten times as long.
MAX_WAIT_S = 0.25  # The longest that another client may wait, on a busy machine.


class ManyKeysTests(ServerCase):
    def test_a_million_keys(self) -> None:
        """Setting a quota on them stalls nobody. The count is exact at once, and after a restart."""
        (server,) = self.start(TwistedkvProcess)
        load_keys(server, KEYS)
        server.restart()  # so that no work for the new keys is left
        administrator, neighbour = self.client(server), self.client(server)
        expected = (KEYS, KEYS * (len(key_of(0)) + VALUE_BYTES))
        prefixes = [b"key/000000"[:length] for length in range(1, ROUNDS + 1)]  # each has all keys

        def set_all(prefixes: list[bytes]) -> None:
            for prefix in prefixes:
                reply = set_quota(administrator, prefix=prefix, keys=KEYS)
                self.assertEqual(reply.code, 0, reply.text)
                self.assertEqual((reply.message.changed.use.keys, reply.message.changed.use.size_bytes), expected)

        self.put_and_get_s(neighbour)  # connects
        waits_s = []
        with Pauses() as pauses, ThreadPoolExecutor(1) as pool:
            setting = pool.submit(set_all, prefixes[::2])
            while not waits_s or not setting.done():
                waits_s.append(self.put_and_get_s(neighbour))
            setting.result()
            self.assertLess(max(waits_s) - pauses.total_s(), MAX_WAIT_S)
        before_ns = server.cpu_nanoseconds()
        set_all(prefixes[1::2])
        self.assertLess((server.cpu_nanoseconds() - before_ns) / 1e9 / (ROUNDS // 2), MAX_CPU_S)

        server.restart()
        client = self.client(server)
        self.assertEqual(use_of(client, b"key/"), expected)
        self.assertEqual(client.call(PutRequest(key=key_of(KEYS))).code, Code.RESOURCE_EXHAUSTED)

    def put_and_get_s(self, client: GrpcioClient) -> float:
        """How long it takes to write and read a key that has no quota."""
        began_s = time.monotonic()
        self.assertEqual([client.call(each).code for each in (PutRequest(key=b"a"), RangeRequest(key=b"a"))], [0, 0])
        return time.monotonic() - began_s
