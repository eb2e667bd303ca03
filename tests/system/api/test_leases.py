"""Leases expire in a real process, and never early.

A pause of the machine cannot fail these tests. How soon a lease expires, and that renewals in time keep it, is tested
with a simulated clock in ``tests/unit/server/test_member.py`` and ``tests/unit/api/services/test_lease.py``.
"""

import time

import grpc

from tests.support.clients.v3 import KEEP_ALIVE
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb

_SHORT_TTL_S = 2
_LONG_TTL_S = 3600


class RegistrationTests(ServerCase):
    """A service that registers a key with a lease, and then dies."""

    def setUp(self) -> None:
        super().setUp()
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        self.kv = self.client(self.server)
        self.assertTrue(self.register(b"other", 8, _LONG_TTL_S))

    def register(self, key: bytes, lease: int, ttl_s: int) -> bool:
        """Put a key with a lease. Returns False if the lease has expired before the put."""
        self.kv.call(pb.LeaseGrantRequest(ID=lease, TTL=ttl_s))
        return self.kv.call(pb.PutRequest(key=key, lease=lease)).code == 0

    def renew(self, lease: int) -> int:
        """Renew a lease, and return its TTL, which is 0 if it has expired."""
        with grpc.insecure_channel(self.server.address, [("grpc.enable_http_proxy", 0)]) as channel:
            request = pb.LeaseKeepAliveRequest(ID=lease).SerializeToString()
            (response,) = channel.stream_stream(KEEP_ALIVE.path)(iter([request]), timeout=HANG_S)
        return pb.LeaseKeepAliveResponse.FromString(response).TTL

    def stored_keys(self) -> list[bytes]:
        return [pair.key for pair in self.kv.call(pb.RangeRequest(key=b"\0", range_end=b"\0")).message.kvs]

    def test_a_dead_service_is_noticed(self) -> None:
        """The key is deleted, but not before the TTL has passed since the last renewal. Keys of other leases stay."""
        renewals_s: list[float] = []

        def is_renewed_for_a_ttl() -> bool:
            asked_s = time.monotonic()
            if self.renew(7) != _SHORT_TTL_S or b"service" not in self.stored_keys():  # at first, or after a pause
                renewals_s.clear()
                self.register(b"service", 7, _SHORT_TTL_S)
                return False
            renewals_s.append(asked_s)
            return asked_s - renewals_s[0] > _SHORT_TTL_S

        until("the key has outlived its TTL", is_renewed_for_a_ttl)
        until("the key is deleted", lambda: self.stored_keys() == [b"other"])
        self.assertGreaterEqual(time.monotonic() - renewals_s[-1], _SHORT_TTL_S)

    def test_a_crash_of_the_server_ends_no_lease_early(self) -> None:
        """After ``kill -9`` and a restart, leases still have their keys, and expire after their TTL."""
        granted_s = time.monotonic()
        until("the service is registered", lambda: self.register(b"service", 7, _SHORT_TTL_S))
        self.server.kill9()
        self.server.start()
        self.kv = self.client(self.server)
        lease = self.kv.call(pb.LeaseTimeToLiveRequest(ID=8, keys=True)).message
        self.assertEqual((lease.grantedTTL, list(lease.keys)), (_LONG_TTL_S, [b"other"]))
        until("the key is deleted", lambda: self.stored_keys() == [b"other"])
        self.assertGreaterEqual(time.monotonic() - granted_s, _SHORT_TTL_S)
        self.assertEqual(self.kv.call(pb.RangeRequest(key=b"service", revision=3)).message.count, 1)
