"""Keys with a TTL, written by the blocking client, ``tkv`` and HTTP in turn."""

import os
from datetime import timedelta
from urllib.request import Request, urlopen

from tests.support.clients.programs import TWISTEDKVCTL, run
from tests.support.servers.launchers.processes import HANG_S
from tests.system.client.programs import ProgramCase
from twistedkv.client import BlockingClient
from twistedkv.client.methods import LEASE_LEASES
from twistedkv.pb.rpc_pb2 import LeaseLeasesRequest


class ExpiringTests(ProgramCase):
    def assert_one_lease(self, value: bytes) -> None:
        (pair,) = self.kv.get_prefix("k")
        leases = [each.ID for each in self.kv.call(LEASE_LEASES, LeaseLeasesRequest()).leases]
        self.assertEqual((pair.value, [pair.lease]), (value, leases))

    def tkv_put(self, *arguments: str) -> list[bytes]:
        words = [f"--endpoints={self.server.endpoint}", f"--command-timeout={HANG_S}s", "put", "--ttl=1h", *arguments]
        return run(TWISTEDKVCTL, words, os.environ, self.directory).stdout.split()

    def test_all_writers(self) -> None:
        """Each writer revokes the lease of the one before. tkv prints the previous value only if it was asked to."""
        self.kv.put("k", "1", ttl_s=timedelta(hours=2))
        self.assertEqual(self.tkv_put("k", "2"), [b"OK"])
        self.assertEqual(self.tkv_put("k", "3", "--prev-kv"), [b"OK", b"k", b"2"])
        self.assert_one_lease(b"3")
        urlopen(Request(f"{self.server.endpoint}/kv/k?ttl=3h", b"4", method="PUT"), timeout=HANG_S).close()
        self.assert_one_lease(b"4")
        self.kv.update_json("k", lambda old: old + 1, ttl_s=timedelta(hours=2))
        self.assert_one_lease(b"5")

    def test_timeouts(self) -> None:
        """The blocking client takes a timedelta as a timeout."""
        with BlockingClient(self.server.endpoint, timeout_s=timedelta(seconds=HANG_S)) as kv:
            self.assertEqual(dict(kv.mirror("k")), {})
            with kv.lease(timedelta(hours=1)) as lease:
                self.assertRaises(TimeoutError, lease.when_lost, timedelta(milliseconds=10))
