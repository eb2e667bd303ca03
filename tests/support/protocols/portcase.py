"""A port over a simulated network, with fake protocols."""

from typing import Any

from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.fakes import FakeGrpc, Recorder, Wire
from twistedkv.protocols.port import (
    HTTPPort,
)
from twistedkv.protocols.rpc import CallPeer
from twistedkv.protocols.sockets.writebatch import WriteBatch


class PortCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = MemoryReactorClock()
        self.write_batch = WriteBatch(self.reactor)
        self.grpc: list[FakeGrpc] = []
        self.http1: list[Recorder] = []
        self.peers: list[CallPeer] = []
        self.http1_kind: type[Recorder] = Recorder
        self.port = HTTPPort(self.reactor, self.make_grpc, self.make_http1, self.write_batch)
        self.client = Recorder()

    def make_grpc(self, peer: CallPeer) -> FakeGrpc:
        self.grpc.append(FakeGrpc(peer))
        return self.grpc[-1]

    def make_http1(self, peer: CallPeer) -> Any:
        self.peers.append(peer)
        self.http1.append(self.http1_kind())
        return self.http1[-1]

    def connect(self, client: Recorder | None = None, cut: int = 65536) -> Wire:
        wire = Wire(self.reactor, client or self.client, self.port.build(None), cut)
        wire.pump()
        return wire

    def say(self, wire: Wire, data: bytes) -> None:
        wire.client.write(data)
        wire.pump()
