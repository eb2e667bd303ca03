"""Reads the snapshot of a server over gRPC."""

import hashlib

from tests.support.clients.v3 import SNAPSHOT, GrpcioClient
from tests.support.servers.launchers.processes import (
    ServerProcess,
)
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.server.etcdfiles.bbolt import BoltReader


def buckets_of(server: ServerProcess, client: GrpcioClient) -> dict[bytes, dict[bytes, bytes]]:
    """Check the hash of a server's snapshot, and return its content."""
    answers = [pb.SnapshotResponse.FromString(message) for message in client.open(SNAPSHOT.path, iter([b""]))]
    data = b"".join(each.blob for each in answers[:-1])
    assert answers[-1].blob == hashlib.sha256(data).digest(), f"{server.label}: wrong hash"
    assert [each.remaining_bytes for each in answers[-2:]] == [0, 0]
    assert not any(each.HasField("header") for each in answers)
    reader = BoltReader(data)
    return {name: dict(reader.items(name)) for name in reader.buckets}
