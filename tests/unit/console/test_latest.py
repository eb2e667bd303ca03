"""The latest changes and the services, with a server in memory."""

from base64 import b64decode
from typing import Any

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client import methods
from twistedkv.console.actions import services
from twistedkv.console.actions.latest import SHOWN, read_latest
from twistedkv.console.actions.routes import Action
from twistedkv.console.history import search
from twistedkv.console.sessions import ConsoleSession
from twistedkv.errors import RPCError
from twistedkv.pb import rpc_pb2 as pb


class LatestTests(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        self.session = ConsoleSession(self.channel())

    def put(self, key: str, value: str = "") -> None:
        self.run_now(self.session.channel.unary(methods.PUT, pb.PutRequest(key=key.encode(), value=value.encode())))

    def delete(self, key: bytes, end: bytes = b"") -> None:
        self.run_now(self.session.channel.unary(methods.DELETE_RANGE, pb.DeleteRangeRequest(key=key, range_end=end)))

    def ask(self, action: Action, **parameters: object) -> Any:
        answer = self.begin(action(self.session, parameters))
        self.cluster.advance(1)
        return self.successResultOf(answer)

    def latest(self, **parameters: object) -> list[tuple[bytes, str, int]]:
        changes = self.ask(read_latest, **parameters)["changes"]
        return [(b64decode(each["name"]), each["change"], each["count"]) for each in changes]

    def test_latest(self) -> None:
        """A deleted folder is one line. Only changes after a revision, and after the compaction, are returned."""
        self.assertEqual(self.latest(), [])
        for number in range(20):
            self.put(f"a/flag{number}")
        self.delete(b"a/", b"a0")
        newest = [(b"a/", "deleted", 20), (b"a/flag19", "created", 1)]
        self.assertEqual((self.latest()[:2], len(self.latest())), (newest, SHOWN))
        self.assertEqual(self.latest(after="21"), newest[:1])
        self.run_now(self.session.channel.unary(methods.COMPACT, pb.CompactionRequest(revision=20)))
        self.assertEqual(self.latest(), newest)

    def test_repeats(self) -> None:
        """Keys that are written again and again take one line each, with their latest value, and hide no others."""
        self.put("rare")
        for number in range(150):
            self.put("job/a", str(number))
            self.put("job/b")
        changes = self.ask(read_latest)["changes"]
        self.assertEqual([b64decode(each["name"]) for each in changes], [b"job/b", b"job/a"] * 2 + [b"rare"])
        self.assertEqual([each["repeats"] for each in changes], [149, 149, 1, 1, 1])
        self.assertEqual(b64decode(changes[1]["preview"]), b"149")

    def test_large_deletion(self) -> None:
        """Although a large revision is read in slices, all of its keys are counted and covered."""
        self.patch(search, "SLICE", 2)
        for name in ("a/x/1", "a/x/2", "a/x/3", "a/x/4", "a/x/5", "a/x/6", "a/y"):
            self.put(name)
        self.delete(b"a/", b"a0")
        self.assertEqual(self.latest()[:2], [(b"a/", "deleted", 7), (b"a/y", "created", 1)])

    def test_services(self) -> None:
        """What came and went is found behind many other changes. The number of keys that are read is limited."""
        for name in ("a", "b", "c"):
            self.put(f"services/web/{name}", f"{name}.example:80")
        self.put("services/web/d", "not an address")
        self.delete(b"services/web/a")
        for _ in range(150):
            self.put("other")
        changes = self.ask(services.read_service_changes)["changes"]
        self.assertEqual(
            [f"{each['address'][0]} {each['change']}" for each in changes], ["a went", "c came", "b came", "a came"]
        )
        found = self.ask(services.read_services)
        self.assertEqual((len(found["instances"]), len(found["malformed"]), found["more"]), (2, 1, False))
        self.patch(services, "MAX_KEYS", 1)
        found = self.ask(services.read_services)
        self.assertEqual((len(found["instances"]), found["more"]), (1, True))

    def test_sick_instances(self) -> None:
        """An instance with only a report is failing, unless its other key may be among those that were not read."""
        for address in ("a:1", "b:1", "c:1"):
            self.put(f"services/web/{address}", address)
        for address in ("a:2", "c:1"):
            self.put(f"service-status/web/{address}", f'{{"Addr": "{address}"}}')

        def states() -> list[str]:
            return [f"{each['address']} {each['state']}" for each in self.ask(services.read_services)["instances"]]

        self.assertEqual(states(), ["a:1 passing", "a:2 failing", "b:1 passing", "c:1 passing"])
        self.patch(services, "MAX_KEYS", 2)
        self.assertEqual(states(), ["a:1 passing", "a:2 failing", "b:1 passing"])

    def test_maintenance(self) -> None:
        """An instance is disabled with a reason, and enabled. An unknown one and a long reason change nothing."""
        self.put("services/web/1", "a:1")
        chosen = {"service": "web", "address": "a:1"}

        def states() -> list[tuple[str, str]]:
            return [(each["state"], each["output"]) for each in self.ask(services.read_services)["instances"]]

        for reason in ("new disk", ""):
            self.ask(services.disable_instance, **chosen, reason=reason)
            self.assertEqual(states(), [("maintenance", "new disk")])
        self.ask(services.enable_instance, **chosen)
        for wrong in ({"address": "a:2"}, {"service": ""}, {"reason": "a" * 2000}):
            refused = self.begin(services.disable_instance(self.session, chosen | wrong))
            self.cluster.advance(1)
            self.failureResultOf(refused, RPCError)
        self.assertEqual(states(), [("passing", "")])
