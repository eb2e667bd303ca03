"""The console that a member serves: who may sign in, and how their calls reach the member."""

from collections.abc import Callable
from dataclasses import replace

from twisted.internet.interfaces import IProtocol

from twistedkv.api.access import AccessControl
from twistedkv.app.member.client import own_endpoint
from twistedkv.app.pki.files.options import name_in
from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.console.jobs.resources import JobResources
from twistedkv.console.loginlimit import AttemptLimiter
from twistedkv.console.sessions import ConsoleSession, LoginMethod
from twistedkv.errors import AuthFailedError, AuthNotEnabledError, Code, KVError, RPCError
from twistedkv.pb.rpc_pb2 import AuthStatusRequest
from twistedkv.protocols.rpc import CallPeer
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.scheduling.reactor import Reactor


class MemberLogin:
    """Lets users of the cluster sign in, with their passwords or certificates.

    Without authentication, everybody who may use the API may use the console.

    Args:
        name: the member's name, for messages.
        accept: creates the member's end of a connection from this process. Its arguments are the user whose
            identity the calls have, the browser's host and port, and its SPIFFE ID if it is a workload.
        tls: the certificates with which the console asks the other members for their status.
    """

    def __init__(
        self,
        name: str,
        reactor: Reactor,
        access: AccessControl,
        accept: Callable[[str, str, int, str], IProtocol],
        tls: TLSConfig,
    ) -> None:
        self._name = name
        self._reactor = reactor
        self._access = access
        self._accept = accept
        self._tls = tls
        self._limiter = AttemptLimiter(reactor)
        self._resources = JobResources()

    def needs(self, peer: CallPeer) -> LoginMethod:
        """See :class:`~twistedkv.console.sessions.ConsoleLogin`."""
        if self._access.enabled:
            return LoginMethod.NONE if self._user_of(peer) else LoginMethod.PASSWORD
        return LoginMethod.CERTIFICATE if peer.lacks_certificate else LoginMethod.NONE

    async def admit(self, peer: CallPeer, user: str, password: str) -> ConsoleSession:
        """See :class:`~twistedkv.console.sessions.ConsoleLogin`."""
        need = self.needs(peer)
        if need is LoginMethod.CERTIFICATE:
            raise RPCError(Code.UNAUTHENTICATED, "authentication is disabled, so there are no users to sign in as")
        if need is LoginMethod.NONE and not user:
            return self._session_without_password(peer)
        if not self._access.enabled:
            raise AuthNotEnabledError
        if not user:  # Without a user, the channel would not log in, and the call below would succeed anyway.
            raise AuthFailedError
        self._limiter.begin(peer.host)
        channel = self._channel(peer, self._tls, user=user, password=password)
        try:
            await channel.unary(methods.AUTH_STATUS, AuthStatusRequest())
        except BaseException as error:
            await channel.close()
            if isinstance(error, KVError) and not isinstance(error, AuthFailedError):
                self._limiter.forget(peer.host)
            raise
        self._limiter.forget(peer.host)

        def is_valid(browser: CallPeer) -> bool:
            """Whether the session is valid. Without authentication, a password cannot replace a certificate."""
            return self._access.enabled or not browser.lacks_certificate

        return ConsoleSession(channel, user, has_password=True, is_valid=is_valid, resources=self._resources)

    def _session_without_password(self, peer: CallPeer) -> ConsoleSession:
        """A session for the user that the browser's certificate names, or for everybody."""
        name, tls = self._user_of(peer), self._tls
        if peer.workload or (name and self._access.applier.auth.find(name_in(tls.cert_file)) is not None):
            # Other members would grant the browser the rights of this member's certificate.
            tls = replace(tls, cert_file="", key_file="")

        def is_valid(browser: CallPeer) -> bool:
            """Whether the session is valid. A browser whose certificate was revoked could connect without it."""
            return self.needs(browser) is LoginMethod.NONE and self._user_of(browser) == name

        channel = self._channel(peer, tls, certified=name)
        return ConsoleSession(channel, name, is_certified=bool(name), is_valid=is_valid, resources=self._resources)

    def _user_of(self, peer: CallPeer) -> str:
        """The user that the browser's certificate names."""
        if peer.workload:  # It reaches the console only while it is a user.
            return peer.workload
        is_named = self._access.enabled and self._access.by_certificate and not self._access.is_revoked(peer)
        return (peer.common_name or "") if is_named else ""

    def _channel(
        self, browser: CallPeer, tls: TLSConfig, *, certified: str = "", user: str = "", password: str = ""
    ) -> Channel:
        async def accept() -> IProtocol:
            return self._accept(certified, browser.host, browser.port, browser.workload)

        return Channel([own_endpoint(self._name, accept)], self._reactor, tls, user=user, password=password)
