"""With ``allow_stale``, a program starts without a quorum, and catches up later."""

from dataclasses import make_dataclass

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.agent import environment
from twistedkv.client import Client, ConnectError, Instance, KVError
from twistedkv.errors import NoLeaderError
from twistedkv.pb.methods import AUTHENTICATE, RANGE, WATCH
from twistedkv.pb.rpc_pb2 import RangeRequest
from twistedkv.protocols.rpc import ServerMethod

Settings = make_dataclass("Settings", [("size", int)])


class StaleTests(MemoryClusterCase):
    def setUp(self):
        super().setUp()
        self.writer = Client.over(self.channel(2))
        self.run_now(self.writer.put("services/web/a", "10.0.0.5:80"))
        self.revision = self.run_now(self.writer.put("s/size", "1"))  # The member without a leader has this revision.
        self.run_now(self.writer.put("services/web/b", "10.0.0.6:80"))
        self.run_now(self.writer.put("s/size", "2"))
        self.has_quorum = False
        self.handlers = {method: self.cluster.methods[method.path].handler for method in (RANGE, WATCH)}
        for method in (*self.handlers, AUTHENTICATE):
            self.cluster.replace(ServerMethod(method, lambda call, method=method: self.serve(method, call)))
        self.kv = Client.over(self.channel(1))

    def serve(self, method, call):
        if method is RANGE and (request := RangeRequest.FromString(call.message)).serializable:
            request.revision = self.revision
            response = self.member.answer("Range", request)
            response.header.revision = self.revision
            call.reply(response.SerializeToString())
        elif self.has_quorum:
            self.handlers[method](call)
        elif "hasleader" in call.head.metadata:
            raise NoLeaderError

    def enter(self, task, seconds=2.1):
        entering = self.background(task.__aenter__())
        self.addCleanup(lambda: self.run_now(task.__aexit__()))
        self.cluster.advance(seconds)
        return self.successResultOf(entering)

    def recover(self):
        self.has_quorum = True
        self.cluster.advance(8)

    def test_waits_by_default(self):
        entering = self.background(self.kv.mirror("s/").__aenter__())
        self.cluster.advance(20)
        self.assertNoResult(entering)

    def test_with_a_quorum(self):
        """The option changes nothing, even if the member's own copy is behind."""
        self.has_quorum = True
        mirror = self.enter(self.kv.mirror_json("s/", allow_stale=True), 0)
        self.assertEqual((mirror["size"], mirror.is_current), (2, True))

    def test_settings(self):
        seen = []
        settings = self.enter(self.kv.mirror_settings("s/", Settings, seen.append, allow_stale=True))
        self.assertEqual((settings.current.size, settings.is_current), (1, False))
        self.recover()
        self.assertEqual((seen, settings.is_current, settings.last_error), ([Settings(2)], True, None))

    def test_never_goes_back(self):
        """A mirror reads stale data only once, because another member may be further behind."""
        mirror = self.enter(self.kv.mirror_text("s/", allow_stale=True))
        self.revision -= 1
        self.cluster.advance(20)
        self.assertEqual((dict(mirror), mirror.is_current), ({"size": "1"}, False))

    def test_catalog(self):
        catalog = self.enter(self.kv.catalog("web", allow_stale=True))
        self.revision -= 2
        self.cluster.advance(20)
        self.assertEqual((catalog.instances("web"), catalog.is_current), ((Instance("web", "10.0.0.5:80"),), False))
        self.recover()
        self.assertEqual((len(catalog.instances("web")), catalog.is_current), (2, True))

    def starting(self, channel):
        self.patch(environment, "say", lambda text: None)
        source = environment.ProgramEnvironment(channel, ["s"], [], separator="__", allow_stale=True)
        starting = self.background(source.first())
        self.cluster.advance(5)
        return source, starting

    def test_environment(self):
        source, starting = self.starting(self.channel(1))
        self.assertEqual(self.successResultOf(starting), {"SIZE": "1"})
        changing = self.background(source.other_than({"SIZE": "1"}, 0))
        self.recover()
        self.assertEqual(self.successResultOf(changing), {"SIZE": "2"})

    def test_password(self):
        """A login needs a quorum, so the start fails within the timeout."""
        self.failureResultOf(self.starting(self.channel(1, user="ann", password="pw"))[1], KVError)

    def test_no_member(self):
        self.cluster.stop(1)
        self.failureResultOf(self.starting(self.channel(1))[1], ConnectError)
