"""Identifies callers and checks their permissions, while authentication is enabled.

A client is identified by the token in its metadata, or in the HTTP API by its password. Without either, the common name
of its certificate is the user, if ``--client-cert-auth`` is set or the user was invited. The user of a workload is its
SPIFFE ID; see :mod:`twistedkv.api.workloads`.

etcd ignores certificates of clients of the JSON gateway, because its gateway connects to the server with a certificate
of its own. Ours calls the services directly, so the certificate is always the client's.

Permissions for keys are checked where the keys are read (:mod:`twistedkv.api.services.reader`), and for writes when the
log entry is applied. Calls that stay open are checked again when users or roles change: :mod:`twistedkv.api.opencalls`.

Source: etcd ``server/auth/store.go`` (AuthInfoFromCtx) and ``server/etcdserver/v3_server.go``.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from twisted.internet.interfaces import IDelayedCall

from twistedkv.errors import AuthFailedError, InvalidAuthTokenError, KVError, UserEmptyError
from twistedkv.pb.methods import RequiredAccess
from twistedkv.protocols.rpc import Call, CallPeer, Handler, ServerMethod, VerifiedLogin
from twistedkv.protocols.tls.issued import key_id_in, names_its_user
from twistedkv.server.auth.earlycalls import EarlyCalls, WhenApplied
from twistedkv.server.auth.tokens import TokenProvider
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.state.apply import Applier
from twistedkv.state.auth.caller import NOBODY, Caller, identified

Identify = Callable[[Call], Caller]

REMEMBERED_S: Final = 0.1  # Callers are cached this long, so that a signed token is not verified for each request.


@dataclass(kw_only=True, eq=False)
class AccessControl:
    """Identifies callers, and refuses those without a user or without the root role where these are needed."""

    applier: Applier
    when_applied: WhenApplied
    tokens: TokenProvider
    by_certificate: bool  # Whether the common name of a client's certificate is its user.
    call_later: Callable[..., IDelayedCall]

    def __post_init__(self) -> None:
        self._store = self.applier.auth
        self.early_calls = EarlyCalls(self.applier, self.when_applied, self.call_later)
        # Recent callers, by the header with the token, or else by the connection. This avoids verifying the signature
        # of a token for each call. Entries are short-lived, because tokens expire.
        self._callers: dict[str | VerifiedLogin | CallPeer, Caller] = {}
        # This timer clears the cache of callers. It runs only while the cache is not empty.
        self._forgetting: IDelayedCall | None = None
        self._stopped = False
        self._store.on_changed.append(self._callers.clear)

    def stop(self) -> None:
        """Forget all callers, and cancel the timers. Reads that are still waiting can identify theirs afterwards."""
        self._stopped = True
        self.early_calls.stop()
        if self._forgetting is not None:
            self._forgetting.cancel()
            self._forget()

    @property
    def enabled(self) -> bool:
        """Whether authentication is enabled."""
        return self._store.enabled

    @property
    def changes(self) -> list[Callable[[], None]]:
        """The callbacks that run after each change of users or roles, and when authentication is turned on or off."""
        return self._store.on_changed

    def check(self, method: ServerMethod, handler: Handler) -> Handler:
        """Wrap ``handler`` in the access check that ``method`` needs while authentication is enabled."""
        access = method.access
        if access is RequiredAccess.OPEN:
            return handler
        if access is RequiredAccess.ADMIN:
            return partial(self._admit_and_handle, handler)
        callers = self._callers

        def checked(call: Call) -> None:
            caller = callers.get(call.head.credentials or call.peer)
            if caller is None:
                self._admit_and_handle(handler, call)
            else:
                call.caller = caller
                sender = call.peer.sender
                if sender.user != caller.user:
                    sender.identify(caller.user)
                handler(call)

        return checked

    def identify(self, call: Call) -> Caller:
        """Identify the caller. Streams do so again for each request, because the token may have become invalid.

        Raises:
            InvalidAuthTokenError: the call has a token that is not valid.
        """
        return self.caller_of(call.head.credentials, call.peer) if self._store.enabled else NOBODY

    def admit(self, call: Call) -> None:
        """Set the caller of ``call``. Raises a KVError unless it has the user or the role that the method needs."""
        call.caller = self.caller_of(call.head.credentials, call.peer)
        call.peer.sender.identify(call.caller.user)
        self.check_caller(call)

    def caller_of(self, credentials: str | VerifiedLogin, peer: CallPeer) -> Caller:
        """The user that the credentials, or else the connection, identify. Raises a KVError if they are not valid."""
        if isinstance(credentials, VerifiedLogin):
            found = self._store.find(credentials.user)
            if found is None or found.password != credentials.password_hash:
                raise AuthFailedError
            return self._remember(credentials, Caller(credentials.user, self._store.revision))
        if token := credentials.removeprefix("Bearer "):
            caller = self.tokens.owner(token, self.applier)
            if caller is None:
                raise InvalidAuthTokenError
            return self._remember(credentials, caller)
        is_named = self.by_certificate or names_its_user(peer.certificate)
        user = peer.user or peer.workload or (peer.common_name if is_named and not self.is_revoked(peer) else None)
        return self._remember(peer, Caller(user, self._store.revision)) if user else NOBODY

    def check_caller(self, call: Call) -> None:
        """Raise a KVError unless the caller, who is already identified, has the user or role that the method needs."""
        access = call.method.access
        if access is RequiredAccess.ADMIN:
            self._store.check_admin(call.caller)
        elif not call.caller.user and access is not RequiredAccess.OPTIONAL:
            raise UserEmptyError

    def is_early(self, token: str) -> bool:
        """Whether another member has issued this token, and this one has not applied the login yet."""
        return self.tokens.login_index(token.removeprefix("Bearer "), self.applier) > self.applier.applied_index

    def is_revoked(self, peer: CallPeer) -> bool:
        """Whether the key of a client's certificate is revoked.

        The client's connection may still be open. It must not be taken for a later user with the same name.
        """
        revoked = self.applier.registry.revoked
        return bool(revoked) and key_id_in(peer.certificate) in revoked

    def _admit_and_handle(self, handler: Handler, call: Call) -> None:
        try:
            self.admit(call)
        except InvalidAuthTokenError:
            token = token_of(call)
            if not self.is_early(token):
                raise
            if call.method.kind.has_request_stream:
                call.pause()  # Until the handler runs, nothing would receive the requests.
            self.early_calls.add(
                call, self.tokens.login_index(token, self.applier), partial(self._retry, handler, call)
            )
            return
        handler(call)

    def _retry(self, handler: Handler, call: Call) -> None:
        if not call.done:
            try:
                self._admit_and_handle(handler, call)
                if call.method.kind.has_request_stream:
                    call.resume()
            except Exception as error:
                call.fail(error)

    def _remember(self, credentials: str | VerifiedLogin | CallPeer, caller: Caller) -> Caller:
        if caller.user and not self._stopped:
            self._callers[credentials] = identified(*caller)
            if self._forgetting is None:
                self._forgetting = self.call_later(REMEMBERED_S, self._forget)
        return caller

    def _forget(self) -> None:
        self._forgetting = None
        self._callers.clear()


def token_of(call: Call) -> str:
    """The token in a call's headers; empty if there is none."""
    credentials = call.head.credentials
    return credentials.removeprefix("Bearer ") if isinstance(credentials, str) else ""


def when_permitted(
    reads: ReadIndexQueue,
    call: Call,
    check: Callable[[], None],
    propose: Callable[[], None],
    *,
    is_current: bool = False,
) -> None:
    """Call ``propose`` if the request is permitted, else fail the call.

    All members check the permissions again when they apply the request, but members of etcd check less. Before 3.7,
    only the member that answers the client checks the permissions for a transaction's ranges. While there is a NOSPACE
    alarm, members of 3.5 check no permissions at all. If permissions change between this check and the entry, all
    members refuse the entry, because its header has the auth revision at which its caller was identified.

    Source: etcd 3.5 ``server/etcdserver/apply.go`` (removeNeedlessRangeReqs, Alarm).

    Args:
        check: raises a KVError if the request is not permitted.
        is_current: whether this member knows all permissions that were granted before the call.
    """
    if call.done:
        return
    try:
        check()
    except KVError as error:
        if is_current:
            call.fail(error)
        else:
            again = partial(when_permitted, reads, call, check, propose, is_current=True)
            reads.when_readable(again, call.fail)
    else:
        propose()
