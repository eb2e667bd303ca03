"""The console's sessions: logins, tokens and cookies of browsers."""

import secrets
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum
from itertools import islice
from typing import Final, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from twistedkv.client.transport.channel import Channel
from twistedkv.console.jobs.registry import JobRegistry
from twistedkv.console.jobs.resources import JobResources
from twistedkv.console.monitor import ClusterMonitor
from twistedkv.console.snapshots import SnapshotDownloads
from twistedkv.errors import AuthFailedError, Code, KVError, RPCError, UserEmptyError
from twistedkv.protocols.rpc import CallPeer

MAX_SESSIONS: Final = 1000  # Beyond this number, the least recently used session ends.
# This many of the most recently used sessions keep sampling the members while their pages are closed.
MAX_SAMPLING: Final = 3
MAX_IDLE_S: Final = 12 * 3600.0  # The idle timeout for browsers that have signed in with a password or a certificate.


class ReadOnlyError(KVError):
    """The console was started with ``--read-only``."""

    code, text = Code.PERMISSION_DENIED, "this console is read-only"


class SignedOutError(KVError):
    """The browser has no valid session, so the page asks the user to sign in again."""

    code, text = Code.UNAUTHENTICATED, "this browser has not signed in, or its session has expired"


@dataclass(eq=False)
class ConsoleSession:
    """The connection to the cluster and the state that a browser uses after it has signed in.

    Attributes:
        channel: makes the calls, as the browser's user.
        user: the name of that user; empty if the name is unknown, or the cluster needs no user.
        is_read_only: whether the page may only read.
        has_password: whether the user has entered a password in the browser, and so can sign out.
        is_certified: whether the browser's certificate names the user. Only the server of the page can check that, so
            other members do not know the user.
        is_valid: returns false for a browser that has to sign in again.
        name: what the user calls the cluster; empty if it has no name.
        resources: the memory and threads for plans and receipts. All sessions of a console must share one object.
        jobs: the plans that its pages have previewed, and the changes that they have made.
        monitor: samples the members as this user, so sessions do not share their samples.
        snapshots: sends snapshots to browsers.
    """

    channel: Channel
    user: str = ""
    is_read_only: bool = False
    has_password: bool = False
    is_certified: bool = False
    is_valid: Callable[[CallPeer], bool] = lambda browser: True
    name: str = ""
    resources: JobResources = field(default_factory=JobResources)
    has_ended: bool = field(default=False, init=False)
    jobs: JobRegistry = field(init=False)
    monitor: ClusterMonitor = field(init=False)
    snapshots: SnapshotDownloads = field(init=False)

    def __post_init__(self) -> None:
        self.jobs = JobRegistry(self.channel, self.resources)
        self.monitor = ClusterMonitor(self.channel)
        self.snapshots = SnapshotDownloads(self.channel)

    def check_may_change(self) -> None:
        """Raise :class:`ReadOnlyError` if the page may only read."""
        if self.is_read_only:
            raise ReadOnlyError

    def explain(self, error: KVError) -> KVError:
        """The error that the page gets. The session ends if the cluster does not accept its password any more."""
        if isinstance(error, UserEmptyError):
            return RPCError(error.code, f"{error.text}; start the console again with --user NAME")
        if not isinstance(error, AuthFailedError):
            return error
        if not self.has_password:
            return RPCError(error.code, f"{error.text}; start the console again with the right password")
        self.has_ended = True
        return SignedOutError()


class ConsoleLogin(Protocol):
    """Lets browsers sign in that have no token."""

    def needs(self, peer: CallPeer) -> LoginMethod:
        """How this browser has to sign in."""

    async def admit(self, peer: CallPeer, user: str, password: str) -> ConsoleSession:
        """Check the password, and start a session.

        Raises:
            KVError: the password is wrong, or this browser cannot sign in with one.
        """


class LoginMethod(Enum):
    """How a browser has to sign in. The page shows a form or an explanation."""

    TOKEN = "token"  # The token is in the address that the command ``ui`` has printed.
    PASSWORD = "password"
    NONE = "none"  # The browser's certificate names the user, or everybody who can connect may do everything.
    CERTIFICATE = "certificate"  # Authentication is disabled, and the port requires a client certificate.


class SessionStore:
    """All sessions, by the secret in the browser's cookie.

    Args:
        max_idle_s: a session that was not used for this time ends.
    """

    def __init__(self, clock: IReactorTime, max_idle_s: float = MAX_IDLE_S) -> None:
        self._clock = clock
        self._max_idle_s = max_idle_s
        self._by_secret: dict[str, ConsoleSession] = {}  # The least recently used session comes first.
        self._used_s: dict[str, float] = {}  # The time at which each cookie was last used.
        self._by_token: dict[str, ConsoleSession] = {}
        self._single_use: set[str] = set()  # The tokens that work only once.
        self._closing: set[ConsoleSession] = set()  # The sessions that have ended while their jobs are still running.

    def invite(self, session: ConsoleSession, once: bool = False) -> str:
        """Return a token for a URL. Browsers that open it use ``session``.

        Args:
            once: only the first browser can use the token.
        """
        token = secrets.token_urlsafe()
        self._by_token[token] = session
        if once:
            self._single_use.add(token)
        return token

    def admit(self, token: str) -> str | None:
        """Return the secret for the cookie of a browser that has this token; None if the token is unknown."""
        session = self._by_token.get(token)
        if token in self._single_use:
            self._single_use.remove(token)
            del self._by_token[token]
        return None if session is None else self.add(session)

    def add(self, session: ConsoleSession) -> str:
        """Return the secret of a new cookie."""
        while self._by_secret:
            oldest = next(iter(self._by_secret))
            if len(self._by_secret) < MAX_SESSIONS and not self._is_idle(oldest):
                break
            self.end(oldest)
        secret = secrets.token_urlsafe()
        self._by_secret[secret] = session
        self._used_s[secret] = self._clock.seconds()
        if session not in self._by_token.values():  # A session with a token lasts as long as its console.
            session.monitor.is_wanted = lambda: self._is_recent(session)
        return secret

    def _is_recent(self, session: ConsoleSession) -> bool:
        """Whether a session is one of the few that were used last, and has not ended."""
        latest = islice(reversed(self._by_secret.items()), MAX_SAMPLING)
        return not session.has_ended and any(other is session and not self._is_idle(secret) for secret, other in latest)

    def __contains__(self, secret: str) -> bool:
        """Whether a cookie is known. Unlike :meth:`find`, this does not check whether its session is still valid."""
        return secret in self._by_secret

    def find(self, secret: str, browser: CallPeer) -> ConsoleSession | None:
        """The session of a cookie; None if there is none, or if it has ended."""
        session = self._by_secret.get(secret)
        if session is None:
            return None
        if self._is_idle(secret) or session.has_ended or not session.is_valid(browser):
            self.end(secret)
            return None
        self._used_s[secret] = self._clock.seconds()
        self._by_secret[secret] = self._by_secret.pop(secret)
        return session

    def _is_idle(self, secret: str) -> bool:
        return self._clock.seconds() - self._used_s[secret] > self._max_idle_s

    def end(self, secret: str) -> None:
        """Forget a cookie, and close the connections of its session if nobody else uses them."""
        session = self._by_secret.pop(secret, None)
        if session is not None:
            del self._used_s[secret]
            if session not in (*self._by_secret.values(), *self._by_token.values()):
                Deferred.fromCoroutine(self._close(session))

    async def _close(self, session: ConsoleSession) -> None:
        """Close a session. A change that the user has confirmed is completed first."""
        session.monitor.stop()
        self._closing.add(session)
        await session.jobs.close()
        self._closing.discard(session)
        await session.channel.close()

    def stop_jobs(self) -> None:
        """Let all jobs end after their current transactions, because their server is about to stop."""
        for session in (*self._by_secret.values(), *self._closing):
            session.jobs.stop_jobs()

    def end_all(self) -> None:
        """End all sessions, because their server stops."""
        for secret in list(self._by_secret):
            self.end(secret)
        for session in list(self._closing):
            session.jobs.abort_jobs()
