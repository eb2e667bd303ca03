"""Turns the arguments of a client into a function that opens its channels."""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from typing import Any, Final, NoReturn, cast

from google.protobuf.message import Message

from twistedkv.client.config.options import SetupError, from_environment
from twistedkv.client.config.redirection import OBSERVERS, Redirection, current_redirection
from twistedkv.client.config.target import ConnectionTarget, lacks_certificates, own_certificates_now
from twistedkv.client.transport.autosync import KnownMembers
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.connection import SecuringContext
from twistedkv.client.transport.endpoints import Endpoint, split_endpoints
from twistedkv.client.transport.stream import StreamingCall
from twistedkv.errors import Code, RPCError
from twistedkv.pb.methods import Method
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.scheduling.reactor import Reactor

_NOTHING_FOUND: Final = (
    "no server was specified: start a member on this machine, run `tkv login`, set TWISTEDKVCTL_ENDPOINTS, "
    "or give the client a URL"
)
_NOT_REDIRECTED: Final = (
    "this connection was opened before the test server became the default, so the test cannot use it; "
    "start the application in a fixture that depends on `etcd` or `etcd_server`; see `tkv help testing`"
)


class ChannelOpener:
    """Opens a channel for a reactor. Without ``endpoints``, the other arguments count as options of ``tkv``.

    The servers are determined once. But without ``endpoints``, a test server replaces them while it is the default.

    Attributes:
        can_be_redirected: whether there are no ``endpoints``.
    """

    def __init__(
        self,
        endpoints: Sequence[str | Iterable[str]],
        files: TLSConfig,
        user: str,
        password: str,
        timeout_s: float,
        tls: object,
        auto_sync: bool | None = None,
    ) -> None:
        context = None
        if tls is not None:
            from twistedkv.client.transport.openssl import TwistedContext  # This module is slow to import.

            if files != TLSConfig():
                raise ValueError("specify either tls or files, not both")
            context = TwistedContext(tls)
        self.can_be_redirected = not endpoints
        self._find = partial(_find_servers, files, user, password, timeout_s, context, auto_sync)
        # A client that was created during a test stays with the test server afterwards.
        self._initial = current_redirection() if self.can_be_redirected else None
        if endpoints:
            secure = context is not None or files != TLSConfig()
            addresses = [Endpoint.parse(text, secure) for text in split_endpoints(endpoints)]
            members = KnownMembers() if auto_sync else None
            opener = partial(Channel, addresses, timeout_s=timeout_s, context=context)
            self._open = partial(opener, tls=files, user=user, password=password, members=members)
        else:
            self._open = self._find(self._initial)

    def __call__(self, reactor: Reactor) -> Channel:
        return self.open(reactor, self.redirection)

    @property
    def redirection(self) -> Redirection | None:
        """The test server that a new channel uses, if any."""
        return (current_redirection() or self._initial) if self.can_be_redirected else None

    @property
    def endpoints(self) -> Sequence[Endpoint]:
        """The servers that a new channel uses."""
        return cast(Sequence[Endpoint], self._opener(self.redirection).args[0])

    def open(self, reactor: Reactor, redirection: Redirection | None) -> Channel:
        """Open a channel for an earlier value of :attr:`redirection`, which another thread may have changed since."""
        return self._opener(redirection)(reactor)

    def _opener(self, redirection: Redirection | None) -> partial[Channel]:
        return self._open if redirection == self._initial else self._find(redirection)


class _DefaultChannel(Channel):
    """A channel of a client without URLs. It makes no calls while a test server other than its own is the default."""

    def __init__(self, *arguments: Any, redirection: Redirection | None, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._redirection = redirection
        OBSERVERS.add(self)

    async def unary[Q: Message, R: Message](self, method: Method[Q, R], *arguments: Any, **options: Any) -> R:
        self._check_redirection()
        return await super().unary(method, *arguments, **options)

    async def stream[Q: Message, R: Message](
        self, method: Method[Q, R], *arguments: Any, **options: Any
    ) -> StreamingCall[Q, R]:
        self._check_redirection()
        return await super().stream(method, *arguments, **options)

    def redirection_changed(self) -> None:
        """Drop the connections, because watches and leases would go on using them."""
        if self._is_blocked:
            with suppress(RuntimeError):  # The event loop is closed.
                self.reactor.callFromThread(self.reconnect)

    @property
    def _is_blocked(self) -> bool:
        return current_redirection() not in (None, self._redirection)

    def _check_redirection(self) -> None:
        if self._is_blocked:
            raise RPCError(Code.CANCELLED, _NOT_REDIRECTED)


def _find_servers(
    files: TLSConfig,
    user: str,
    password: str,
    timeout_s: float,
    context: SecuringContext | None,
    auto_sync: bool | None,
    redirection: Redirection | None,
) -> partial[Channel]:
    """Find the servers as ``tkv`` does, and return a function that takes a reactor."""
    given = {"cacert": files.trusted_ca_file, "cert": files.cert_file, "key": files.key_file}
    if redirection is not None:  # The environment variables are not enough, because the application may load its own.
        given = {name: given.get(name) or value for name, value in asdict(redirection).items()}
    options = from_environment(**given, user=user, password=password)
    if options.discovery_srv:
        raise SetupError("only tkv finds servers by DISCOVERY_SRV; unset that variable, or give the client URLs")
    options.insecure_transport &= context is None
    if auto_sync is not None:
        options.auto_sync = auto_sync
    target = ConnectionTarget.find(options, _lacks_password)
    may_be_starting = context is None and lacks_certificates(options)
    kind: Callable[..., Channel] = _DefaultChannel
    return partial(
        kind,
        target.endpoints,
        redirection=redirection,
        timeout_s=timeout_s,
        context=context,
        tls=target.tls if context is None else files,
        verify=target.verify,
        user=target.user,
        password=target.password,
        token=target.token,
        members=target.members,
        find_certificates=partial(own_certificates_now, options) if may_be_starting else None,
        advice="" if options.endpoints else _NOTHING_FOUND,
    )


def describe(kind: str, endpoints: Iterable[Endpoint]) -> str:
    """The ``repr`` of a client."""
    return f"<{kind} of {', '.join(map(str, endpoints))}>"


def _lacks_password() -> NoReturn:
    raise SetupError("the user has no password; pass password=, set TWISTEDKVCTL_PASSWORD, or run `tkv login`")
