"""How browsers sign in, and how long that lasts."""

from ipaddress import IPv4Address

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import ConnectError, Endpoint
from twistedkv.console.loginlimit import MAX_ADDRESSES, MAX_FAILURES, PERIOD_S, AttemptLimiter
from twistedkv.console.sessions import MAX_IDLE_S, MAX_SAMPLING, MAX_SESSIONS, ConsoleSession, SessionStore
from twistedkv.errors import RPCError
from twistedkv.pb.methods import MEMBER_LIST
from twistedkv.pb.rpc_pb2 import MemberListRequest
from twistedkv.protocols.rpc import CallPeer

BROWSER = CallPeer("192.0.2.1", 50000, None, secure=True)


class SessionTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.sessions = SessionStore(self.clock)

    def new_session(self) -> ConsoleSession:
        return ConsoleSession(Channel([Endpoint.parse("127.0.0.1:1")], self.clock))

    def test_tokens(self) -> None:
        """A token lets any number of browsers in, or only one."""
        session = self.new_session()
        token, single = self.sessions.invite(session), self.sessions.invite(session, once=True)
        secrets = [self.sessions.admit(each) for each in (token, token, single, single, "", "x")]
        self.assertEqual(
            [secret and self.sessions.find(secret, BROWSER) for secret in secrets], [*[session] * 3, *[None] * 3]
        )
        self.assertEqual(len(set(secrets)), 4)

    def test_end(self) -> None:
        """A session ends when it was not used for long, when its user may not go on, and by itself."""
        valid = [True]
        for end in (lambda _: self.clock.advance(MAX_IDLE_S + 1), lambda _: valid.clear(), self.sessions.end):
            session = self.new_session()
            session.is_valid = lambda browser: bool(valid)
            secret = self.sessions.add(session)
            self.clock.advance(MAX_IDLE_S - 1)
            self.assertIs(self.sessions.find(secret, BROWSER), session)
            self.clock.advance(MAX_IDLE_S - 1)
            self.assertIs(self.sessions.find(secret, BROWSER), session)
            end(secret)
            self.assertIsNone(self.sessions.find(secret, BROWSER))
            self.assertIsInstance(self.failureResultOf(self.call(session)).value, RPCError)
            valid[:] = [True]

    def call(self, session: ConsoleSession) -> Deferred[object]:
        """Make a call, which fails at once if the channel is closed."""
        return Deferred.fromCoroutine(session.channel.unary(MEMBER_LIST, MemberListRequest()))

    def test_idle(self) -> None:
        """Sessions that nobody uses any more are closed when somebody signs in. They may contain a password."""
        sessions = [self.new_session() for _ in range(3)]
        for each in sessions:
            self.sessions.add(each)
            self.clock.advance(MAX_IDLE_S / 2)
        self.failureResultOf(self.call(sessions[0]), ConnectError)
        self.sessions.add(self.new_session())
        self.failureResultOf(self.call(sessions[0]), RPCError)  # the channel is closed
        self.failureResultOf(self.call(sessions[1]), ConnectError)

    def test_sampling(self) -> None:
        """Only the sessions that were used last sample the members by themselves, until they end."""
        sessions = [self.new_session() for _ in range(MAX_SAMPLING + 1)]
        secrets = [self.sessions.add(each) for each in sessions]
        self.sessions.find(secrets[0], BROWSER)
        self.assertEqual([each.monitor.is_wanted() for each in sessions[:3]], [True, False, True])
        self.sessions.end(secrets[0])
        self.assertEqual([each.monitor.is_wanted() for each in sessions[:3]], [False, True, True])
        self.clock.advance(MAX_IDLE_S + 1)
        self.assertFalse(any(each.monitor.is_wanted() for each in sessions))

    def test_limit(self) -> None:
        """With too many sessions, the one that was not used for the longest time ends."""
        first, second = (self.sessions.add(self.new_session()) for _ in range(2))
        self.sessions.find(first, BROWSER)
        for _ in range(MAX_SESSIONS - 1):
            self.sessions.add(self.new_session())
        self.assertIsNotNone(self.sessions.find(first, BROWSER))
        self.assertIsNone(self.sessions.find(second, BROWSER))


class AttemptTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.limiter = AttemptLimiter(self.clock)

    def refusal(self, host: str) -> str:
        """Why the next attempt of an address is refused."""
        return self.assertRaises(RPCError, self.limiter.begin, host).text

    def test_pause(self) -> None:
        """After some failures, an address has to wait, and others do not."""
        for _ in range(MAX_FAILURES):
            self.limiter.begin("192.0.2.1")
            self.clock.advance(1)
        self.assertIn(f"try again in {PERIOD_S - MAX_FAILURES:.0f} s", self.refusal("192.0.2.1"))
        self.limiter.begin("192.0.2.2")
        self.clock.advance(PERIOD_S - MAX_FAILURES)
        self.limiter.begin("192.0.2.1")

    def test_many_addresses(self) -> None:
        """The memory for attempts is limited. Those from the latest addresses count."""
        hosts = [str(IPv4Address(number)) for number in range(MAX_ADDRESSES + 1)]
        for _ in range(MAX_FAILURES):
            self.limiter.begin(hosts[0])
        for host in hosts[1:]:
            self.limiter.begin(host)
        self.limiter.begin(hosts[0])
        for _ in range(MAX_FAILURES - 1):
            self.limiter.begin(hosts[-1])
        self.refusal(hosts[-1])

    def test_success(self) -> None:
        """Only attempts that fail because of the password count in the end."""
        for _ in range(2 * MAX_FAILURES):
            self.limiter.begin("192.0.2.1")
            self.limiter.forget("192.0.2.1")

    def test_ipv6(self) -> None:
        """A client with an IPv6 address usually has a whole network of them, but IPv4 addresses differ."""
        for number in range(MAX_FAILURES):
            self.limiter.begin(f"2001:db8:1:2::{number}")
            self.limiter.begin("::ffff:192.0.2.1")
        self.refusal("2001:db8:1:2:ffff::1")
        self.refusal("::ffff:192.0.2.1")
        self.limiter.begin("2001:db8:1:3::1")
        self.limiter.begin("::ffff:192.0.2.2")
