"""Ends open calls whose user loses the right to make them, before any later entry of the log is applied.

So no call returns what was written after a revocation, however long it waits and whatever it waits for. This applies to
every stream, and to every method that a client may repeat, unless it is listed in :data:`_CHECK_THEMSELVES` or
:data:`_REPEATABLE_CHANGES`. A new service is therefore safe without doing anything. The other methods are changes, or
consist of calls to KV. A change of keys or users is checked when its entry is applied. No change may be interrupted:
its client would believe that nothing has changed.

A method with ``RequiredAccess.KEYS`` sets :attr:`~twistedkv.protocols.rpc.Call.key_ranges`. A call that has not done so
is ended by every change of users or roles.

The user of an open call stays logged in until the password is changed or the user is deleted. Otherwise a change of
any other user would end a long backup whose token has expired, and every stream with a signed token.
"""

from dataclasses import dataclass
from typing import Final
from weakref import WeakKeyDictionary

from twistedkv.api.access import AccessControl
from twistedkv.errors import KVError, OldAuthRevisionError
from twistedkv.pb import methods
from twistedkv.pb.methods import RequiredAccess, StreamingKind
from twistedkv.protocols.rpc import Call, Handler, ServerMethod
from twistedkv.protocols.status import LogFailure
from twistedkv.state.auth.caller import NOBODY, Caller

_CHECK_THEMSELVES: Final = (
    methods.RANGE.path,  # Range checks when it reads, which adds no cost to the most frequent request.
    methods.WATCH.path,  # Watch checks each watch, so that the other watches of the stream continue.
    methods.LEASE_KEEP_ALIVE.path,  # LeaseKeepAlive checks each request.
)
_REPEATABLE_CHANGES: Final = (
    methods.LEASE_GRANT.path,
    methods.LEASE_REVOKE.path,
    methods.ALARM.path,
    methods.DEFRAGMENT.path,
    methods.MOVE_LEADER.path,
    methods.DOWNGRADE.path,
    methods.ADOPT.path,
    methods.SET_QUOTA.path,
)


@dataclass(eq=False)
class OpenCalls:
    """The calls that have to be checked again when users or roles change, or when authentication is enabled."""

    access: AccessControl
    log_failure: LogFailure  # Logs exceptions that handlers raise when their call is ended.

    def __post_init__(self) -> None:
        self._calls = WeakKeyDictionary[Call, None]()  # The calls in the order of their start. Some may have finished.
        self._auth = self.access.applier.auth
        self._checked_revision = self._auth.revision  # The auth revision at the last check.

    def track(self, method: ServerMethod, handler: Handler) -> Handler:
        """Wrap ``handler`` so that the calls of ``method`` are tracked, if they need to be checked again."""
        may_be_ended = method.repeatable or method.kind is not StreamingKind.UNARY
        is_change = not may_be_ended or method.path in _REPEATABLE_CHANGES
        if is_change or method.access is RequiredAccess.OPEN or method.path in _CHECK_THEMSELVES:
            return handler

        def tracked(call: Call) -> None:
            self._calls[call] = None
            handler(call)

        return tracked

    def end_logins(self, user: str) -> None:
        """Let the next check identify the calls of this user again, which fails if they have a token."""
        for call in self._calls:
            if call.caller.user == user:
                call.caller = NOBODY

    def check_all(self) -> None:
        """End the calls that are no longer permitted. Must be called while the change of users or roles is applied."""
        previous_revision, self._checked_revision = self._checked_revision, self._auth.revision
        if not self.access.enabled:
            return
        for call in list(self._calls):
            refusal = None if call.done else self._refusal(call, previous_revision)
            if refusal is not None:
                try:
                    call.interrupt(refusal)
                except Exception as error:  # An exception that escaped here would stop the member.
                    self.log_failure(error, call.method.path)

    def _refusal(self, call: Call, previous_revision: int) -> KVError | None:
        try:
            # A signed token that was out of date before this change must not become valid by it. And after a snapshot,
            # the name in a revoked certificate may be that of a later user.
            if call.caller.user and call.caller.revision == previous_revision and not self.access.is_revoked(call.peer):
                call.caller = Caller(call.caller.user, self._auth.revision)
                self.access.check_caller(call)
            else:
                self.access.admit(call)
            if call.method.access is RequiredAccess.KEYS and call.key_ranges is None:
                return OldAuthRevisionError()
            for key_range in call.key_ranges or ():
                self.access.applier.checks.range(call.caller, key_range)
        except KVError as error:
            return error
        return None
