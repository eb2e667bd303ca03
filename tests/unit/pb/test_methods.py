"""The declared methods match the services in the ``.proto`` files."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.pb import history_pb2, methods, rpc_pb2, v3election_pb2, v3lock_pb2
from twistedkv.pb.methods import Method, RequiredAccess, StreamingKind


class MethodTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.declared = {each.path: each for each in vars(methods).values() if isinstance(each, Method)}

    def test_every_method_is_declared(self) -> None:
        """Each method is declared with its messages. All have a path at the JSON gateway, except RangeStream."""
        for module in (rpc_pb2, v3lock_pb2, v3election_pb2, history_pb2):
            for service in module.DESCRIPTOR.services_by_name.values():
                for rpc in service.methods:
                    method = self.declared[f"/{service.full_name}/{rpc.name}"]
                    self.assertIs(method.request.DESCRIPTOR, rpc.input_type)
                    self.assertIs(method.response.DESCRIPTOR, rpc.output_type)
                    self.assertEqual(bool(method.json_paths), method is not methods.RANGE_STREAM)

    def test_json_paths_are_unique(self) -> None:
        """No two methods have the same path at the gateway."""
        paths = [path for method in self.declared.values() for path in method.json_paths]
        self.assertEqual(len(paths), len(set(paths)))

    def test_kinds(self) -> None:
        """Whether the client or the server sends a stream is read from the ``.proto`` file."""
        self.assertIs(methods.RANGE.kind, StreamingKind.UNARY)
        self.assertIs(methods.OBSERVE.kind, StreamingKind.SERVER_STREAM)
        self.assertIs(methods.WATCH.kind, StreamingKind.BIDI)

    def test_default_permission(self) -> None:
        """A method that does not declare who may call it needs the root role."""
        self.assertIs(Method("/a.B/C", rpc_pb2.PutRequest, rpc_pb2.PutResponse).access, RequiredAccess.ADMIN)
