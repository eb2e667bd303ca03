"""grpcio, whose HTTP/2, gRPC and TLS are independent of ours, uses a member over mutual TLS."""

from queue import SimpleQueue

import grpc

from tests.support.clients.v3 import WATCH
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import HANG_S, TLSFiles, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb


class GrpcioTests(ServerCase):
    def setUp(self) -> None:
        super().setUp()
        (self.server,) = self.start(TwistedkvProcess)
        self.kv = self.client(self.server)

    def keys(self) -> dict[bytes, bytes]:
        response = self.kv.call(pb.RangeRequest(key=b"\0", range_end=b"\0")).message
        assert isinstance(response, pb.RangeResponse)
        return {pair.key: pair.value for pair in response.kvs}

    def test_calls_and_streams(self) -> None:
        """A large value arrives in a response and in a watch event, and an error has etcd's status and text."""
        value, requests = bytes(range(256)) * 4096, SimpleQueue[bytes | None]()
        self.addCleanup(requests.put, None)
        requests.put(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"key")).SerializeToString())
        watch = map(pb.WatchResponse.FromString, self.kv.open(WATCH.path, iter(requests.get, None)))
        self.assertTrue(next(watch).created)
        self.assertEqual(self.kv.call(pb.PutRequest(key=b"key", value=value)).code, 0)
        self.assertEqual(self.keys(), {b"key": value})
        self.assertEqual([event.kv.value for event in next(watch).events], [value])
        refused = self.kv.call(pb.PutRequest(key=b"key", lease=7))
        self.assertEqual((refused.code, refused.text), (5, "etcdserver: requested lease not found"))

    def test_other_clients_are_refused(self) -> None:
        """A client without a certificate, or with one from another CA, cannot write."""
        assert self.server.tls is not None
        stranger = TLSFiles.make(self.directory / "stranger")
        for own in ((), (stranger.client_key, stranger.client_cert)):
            credentials = grpc.ssl_channel_credentials(*(file.read_bytes() for file in (self.server.tls.ca, *own)))
            with grpc.secure_channel(self.server.address, credentials, [("grpc.enable_http_proxy", 0)]) as channel:
                put = channel.unary_unary("/etcdserverpb.KV/Put", pb.PutRequest.SerializeToString)
                error = self.assertRaises(grpc.RpcError, put, pb.PutRequest(key=b"key"), timeout=HANG_S)
            self.assertEqual(error.code(), grpc.StatusCode.UNAVAILABLE)
        self.assertEqual(self.keys(), {})
