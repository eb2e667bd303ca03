"""Ends open calls whose user loses the right to make them, before any later entry of the log is applied.

So no call returns what was written after a revocation, however long it waits and whatever it waits for. This applies to
every stream, and to every method that a client may repeat, unless it is listed in :data:`_CHECK_THEMSELVES`. A new
service is therefore safe without doing anything. The other methods are changes, or consist of calls to KV. A change is
checked when its entry is applied, and must not be interrupted: its client would believe that nothing has changed.

A method with ``Access.KEYS`` sets :attr:`~twistedkv.protocols.rpc.Call.key_ranges`. A call that has not done so is
ended by every change of users or roles.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final
from weakref import WeakKeyDictionary

from twistedkv.api.access import AccessControl
from twistedkv.errors import KVError, OldAuthRevisionError
from twistedkv.pb.methods import LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_REVOKE, RANGE, WATCH, Access, Kind
from twistedkv.protocols.rpc import Call, Handler, ServerMethod
from twistedkv.protocols.status import LogFailure

_CHECK_THEMSELVES: Final = (
    RANGE.path,  # when it reads, which costs the most frequent request nothing
    WATCH.path,  # for each watch, so that the others of the stream go on
    LEASE_KEEP_ALIVE.path,  # for each request
    LEASE_GRANT.path,  # these two are changes, although they may be repeated
    LEASE_REVOKE.path,
)


@dataclass(eq=False)
class OpenCalls:
    """The calls that have to be checked again when users or roles change, or when authentication is enabled."""

    access: AccessControl
    log_failure: LogFailure  # logs exceptions that handlers raise when their call is ended

    def __post_init__(self) -> None:
        self._calls = WeakKeyDictionary[Call, None]()  # in order; may include finished ones

    def track(self, method: ServerMethod, handler: Handler) -> Handler:
        """Return a handler that notes the calls of ``method`` if they need it, and runs ``handler``."""
        may_be_ended = method.repeatable or method.kind is not Kind.UNARY
        if not may_be_ended or method.access is Access.OPEN or method.path in _CHECK_THEMSELVES:
            return handler

        def tracked(call: Call) -> None:
            self._calls[call] = None
            handler(call)

        return tracked

    def check_all(self) -> None:
        """End the calls that are no longer permitted. Must be called while the change of users or roles is applied."""
        if not self.access.enabled:
            return
        for call in list(self._calls):
            refusal = None if call.done else self._refusal(call)
            if refusal is not None:
                try:
                    call.interrupt(refusal)
                except Exception as error:  # it would stop the member
                    self.log_failure(error, call.method.path)

    def _refusal(self, call: Call) -> KVError | None:
        try:
            self.access.admit(call)
            if call.method.access is Access.KEYS and call.key_ranges is None:
                return OldAuthRevisionError()
            for each in call.key_ranges or ():
                self.access.applier.checks.range(call.caller, each)
        except KVError as error:
            return error
        return None
