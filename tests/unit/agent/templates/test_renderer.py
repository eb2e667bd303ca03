"""When ``tkv render --watch`` writes its file, and which instances it has."""

from collections.abc import Callable
from itertools import pairwise
from pathlib import Path
from queue import SimpleQueue
from typing import Any, cast

from twisted.internet.defer import Deferred, DeferredQueue
from twisted.internet.threads import blockingCallFromThread

from tests.support.discovery.readers import ReaderCase, web
from twistedkv.agent import retries
from twistedkv.agent.errors import CommandError
from twistedkv.agent.templates import Template, renderer
from twistedkv.agent.templates.output import OutputFile
from twistedkv.client.discovery.checks import in_thread
from twistedkv.client.discovery.instances import SERVICES
from twistedkv.client.discovery.outages import GRACE_S
from twistedkv.client.discovery.statuses import maintenance_key
from twistedkv.errors import PermissionDeniedError
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.methods import RANGE
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.scheduling.reactor import Reactor
from twistedkv.state.auth.caller import Caller

WEB = '{{ service("web") | map(attribute="port") | join(" ") }}'
ALL = '{{ services().web | map(attribute="port") | join(" ") }}'


class RerenderTests(ReaderCase):
    """The template's thread and the reactor take turns, so no time passes while the thread runs."""

    def setUp(self) -> None:
        super().setUp()
        self.written: list[str] = []
        self.attempts_s: list[float] = []
        self.said: list[str] = []
        self.requests = DeferredQueue[None]()
        self.refuses = False
        self.path = Path("output")
        self._thread_runs = False
        self._from_thread: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self.cluster.reactor.callFromThread = lambda call, *args: self._from_thread.put(lambda: call(*args))  # type: ignore[attr-defined]
        self.patch(renderer, "in_thread", self._in_thread)
        self.patch(renderer, "blockingCallFromThread", self._block)
        for module in (renderer, retries):
            self.patch(module, "say", self.said.append)
        self.register(1, 2, 3)

    def _in_thread(self, reactor: Reactor, function: Callable[[], bytes]) -> Deferred[bytes]:
        self._thread_runs = True
        return in_thread(reactor, function)

    def _block(self, reactor: Any, begin: Callable[[], Deferred[object]]) -> object:
        def resume(result: object) -> object:
            self._thread_runs = True
            return result

        return blockingCallFromThread(reactor, lambda: begin().addBoth(resume))

    def advance(self, seconds: float) -> None:
        for _ in range(round(seconds / 0.05)):
            self.cluster.advance(0.05)
            while self._thread_runs:
                call = self._from_thread.get(timeout=60)
                self._thread_runs = False
                call()
                self.cluster.pump()

    async def write(self, content: bytes) -> bool:
        """Stands for the file."""
        self.attempts_s.append(self.cluster.reactor.seconds())
        if self.refuses:
            raise CommandError("the check has failed")
        is_new = self.written[-1:] != [content.decode()]
        self.written += [content.decode()] if is_new else []
        return is_new

    def template(self, text: str) -> Template:
        path = Path(self.mktemp())
        path.write_text(text)
        return Template(path)

    def follow(self, text: str, settle_s: float = 0.25) -> None:
        file = cast(OutputFile, self)
        running = self.background(renderer.follow(self.channel(), self.template(text), file, settle_s, self.requests))
        self.advance(1)
        self.assertNoResult(running)

    def test_maintenance(self) -> None:
        """A disabled instance is left out although it has a key, also if the file is written only once."""
        self.disable(1)
        once = self.begin(renderer.render_once(self.channel(), self.template(WEB)))
        self.advance(0.1)
        self.assertEqual(self.successResultOf(once), b"2 3")
        self.follow(WEB, settle_s=10)
        self.disable(2)
        self.advance(0.5)
        self.assertEqual(self.written, ["2 3", "3"])

    def test_no_permission_for_statuses(self) -> None:
        """A single render works without it, and names the prefixes in one line."""
        self.member.add_user("ann", Permission(permType=Permission.READ, key=SERVICES, range_end=b"services0"))
        self.member.enable_auth()
        method = self.cluster.methods[RANGE.path]

        def as_ann(call: Call) -> None:
            call.caller = Caller("ann", self.member.applier.auth.revision)
            method.handler(call)

        self.cluster.replace(ServerMethod(method, as_ann))
        once = self.begin(renderer.render_once(self.channel(), self.template(WEB + '{{ service("db") }}')))
        self.advance(0.1)
        self.assertEqual((self.successResultOf(once), len(self.said)), (b"1 2 3[]", 1))
        self.assertIn("service-status/web/, service-status/db/", self.said[0])

        forbidden = self.begin(renderer.render_once(self.channel(), self.template('{{ key("db/url") }}')))
        self.advance(0.1)
        self.assertIn("db/url", self.failureResultOf(forbidden, PermissionDeniedError).getErrorMessage())

    def test_reports(self) -> None:
        """New outputs of checks cause no attempt and delay no new instance. The end of a maintenance counts."""
        self.disable(1)
        self.follow(WEB, settle_s=1)
        self.register(4)
        registered_s = self.cluster.reactor.seconds()
        for step in range(20):
            self.report(2, f"took {step} ms")
            self.advance(0.5)
        self.assertEqual([round(each - registered_s) for each in self.attempts_s[1:]], [1])
        self.delete(maintenance_key(web(1)).decode())
        self.advance(1.5)
        self.assertEqual(self.written, ["2 3", "2 3 4", "1 2 3 4"])

    def test_requests(self) -> None:
        """A request does not wait for ``--settle``. Those that arrive together cause one attempt."""
        self.follow(WEB, settle_s=10)
        self.register(4)
        self.requests.put(None)
        self.advance(0.1)
        self.assertEqual(self.written, ["1 2 3", "1 2 3 4"])
        for _ in range(5):
            self.requests.put(None)
        self.advance(5)
        self.assertEqual(len(self.attempts_s), 3)

    def test_only_departures_hurry(self) -> None:
        """New instances and keys wait for ``--settle``. An instance that leaves does not."""
        self.follow(WEB + ' {{ key("k", "-") }}', settle_s=10)
        self.register(4)
        self.put("k", "new")
        self.advance(5)
        self.leave(1)
        self.advance(0.5)
        self.assertEqual(self.written, ["1 2 3 -", "2 3 4 new"])

    def test_constant_change(self) -> None:
        """While another service keeps changing, an instance is out within a second, and attempts are spaced."""
        self.follow(ALL, settle_s=0)
        for step in range(1, 100):
            self.put("services/other/1", f"10.0.0.2:{step}")
            if step == 79:
                self.leave(1)
            self.advance(0.05)
        self.assertEqual(self.written, ["1 2 3", "2 3"])
        self.assertGreater(min(later - earlier for earlier, later in pairwise(self.attempts_s)), 0.7)

    def test_pause_after_failure(self) -> None:
        """An instance that leaves ends the pause after a failed attempt, but causes only one attempt."""
        self.refuses = True
        self.follow(WEB, settle_s=10)
        self.advance(16)
        before = len(self.attempts_s)
        self.leave(1)
        self.advance(5)
        self.refuses = False
        self.leave(2)
        self.advance(0.5)
        self.assertEqual((self.written, len(self.attempts_s) - before), (["3"], 2))

    def check_outage(self, text: str, cut: Callable[[], None]) -> None:
        self.follow(text)
        cut()
        self.put("services/web/malformed", "{")
        self.advance(20)
        self.expire(1, 2, 3)
        self.cluster.down.clear()
        self.cluster.silent.clear()
        self.advance(10)
        self.register(1, 2)
        self.advance(1)
        self.leave(2)
        self.advance(1)
        self.assertEqual(self.written, ["1 2 3", "1 3"])
        self.advance(GRACE_S)
        self.assertEqual(self.written, ["1 2 3", "1 3", "1"])

    def test_outage(self) -> None:
        """After an outage, the file loses an instance only when it stops, or has not returned in time."""
        self.check_outage(WEB, lambda: self.cluster.stop(1))

    def test_silent_outage(self) -> None:
        """The same holds if packets are dropped, and for ``services()``."""
        self.check_outage(ALL, lambda: self.cluster.silent.add(1))

    def test_return_during_an_attempt(self) -> None:
        """An instance stays if it registers again just after an attempt has found its key missing."""
        self.follow(WEB)
        self.cluster.stop(1)
        self.advance(20)
        self.expire(1)
        self.cluster.down.clear()
        self.advance(10)
        spared_by = renderer._spared_by

        def register_first(*arguments: Any) -> Any:
            patch.restore()
            self.register(1)
            self.cluster.advance(0.05)
            return spared_by(*arguments)

        patch = self.patch(renderer, "_spared_by", register_first)
        self.requests.put(None)
        self.advance(GRACE_S + 5)
        self.assertEqual(self.written, ["1 2 3"])

    def test_reading_before_watch(self) -> None:
        """An attempt that gets its keys after an outage, before the watches have resumed, keeps the instances."""
        self.follow(WEB + '{{ key("k", "") }}')
        self.put("k", "!")
        self.advance(0.1)
        self.cluster.stop(1)
        for _ in range(5):  # with several phases between the attempts of the two
            self.advance(7.3)
            self.expire(1)
            self.cluster.down.clear()
            self.advance(3)
            self.register(1)
            self.put("k", "!")
            self.advance(0.1)
            self.cluster.stop(1)
        self.assertEqual(self.written, ["1 2 3", "1 2 3!"])

    def test_unused_service(self) -> None:
        """A service that the template no longer asks for is not watched any more."""
        self.follow('{{ service(key("name", "web")) | length }}')
        streams = self.member.hub.streams
        self.put("name", "db")
        self.advance(1)
        self.assertEqual((self.written, self.member.hub.streams), (["3", "0"], streams))
