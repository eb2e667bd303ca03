"""Refuses calls for which a client needs more rights, or that a learner or a member without a leader cannot answer.

All of this is rare, so the normal path has no extra checks. The methods' handlers are wrapped only while this member is
a learner, or while authentication is enabled (see :mod:`twistedkv.api.access`). Calls whose metadata requires a leader
use a separate set of methods: without a leader, new calls are refused at once, and open streams are ended after
:data:`LEADERLESS_TIMEOUTS`, so that clients switch to another member. A replica does not count as a learner here.

Source: etcd ``server/etcdserver/api/v3rpc/interceptor.go``. etcd checks for a leader once per election timeout, so it
may end streams up to one election timeout earlier.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final
from weakref import WeakSet

from twisted.internet.interfaces import IDelayedCall

from twistedkv.api.access import AccessControl
from twistedkv.api.opencalls import OpenCalls
from twistedkv.errors import Code, NoLeaderError, NotForLearnerError, RPCError
from twistedkv.pb.methods import INSPECT, LEASE_KEEP_ALIVE, RANGE, SNAPSHOT, STATUS, StreamingKind
from twistedkv.pb.rpc_pb2 import RangeRequest
from twistedkv.protocols.rpc import Call, Check, Handler, MethodTable, ServerMethod
from twistedkv.protocols.status import LogFailure
from twistedkv.server.member import Member

# Streams are ended after this many election timeouts without a leader. Source: etcd api/v3rpc/interceptor.go,
# maxNoLeaderCnt.
LEADERLESS_TIMEOUTS: Final = 3

# Clients of these versions try another server only after the code UNAVAILABLE.
_EARLIER_CLIENTS: Final = ("3.4", "3.5")
_FOR_LEARNERS: Final = (STATUS.path, SNAPSHOT.path, INSPECT.path)


@dataclass(eq=False)
class Interceptor:
    """Checks the calls to the methods of a method table, from :meth:`start` to :meth:`stop`."""

    table: MethodTable
    member: Member
    access: AccessControl
    call_later: Callable[..., IDelayedCall]
    election_timeout_s: float
    log_failure: LogFailure  # Logs exceptions that handlers raise when their stream is ended.
    # Returns the checks that the users' limits currently need. See twistedkv.quotas.
    limit_checks: Callable[[], list[Check]] = list
    first_checks: Sequence[Check] = ()  # Every call passes these before any other.

    def __post_init__(self) -> None:
        self._streams: WeakSet[Call] = WeakSet()  # The streams that require a leader. Some may have finished.
        self._leaderless: IDelayedCall | None = None  # This timer runs while there is no leader.
        self._is_learner = False  # Whether the member was a learner when the checks were last set.
        self._open_calls = OpenCalls(self.access, self.log_failure)
        self._stop_observing: Callable[[], None] | None = None  # This is set between start() and stop().

    def start(self) -> None:
        """Start checking. Must be called before the first call arrives."""
        self.table.set_leader_check(self._with_leader)
        self._stop_observing = self.member.events.observe_leader(self.update)
        self.access.changes.append(self._auth_changed)
        self.access.applier.auth.on_password_changed.append(self._open_calls.end_logins)
        self.access.applier.quotas.on_changed.append(self._set_checks)
        self._set_checks()
        self.update()

    def stop(self) -> None:
        """Cancel the timer and ignore later changes of the leader."""
        if self._stop_observing is not None:
            self._stop_observing()
            self._stop_observing = None
            self.access.changes.remove(self._auth_changed)
            self.access.applier.auth.on_password_changed.remove(self._open_calls.end_logins)
            self.access.applier.quotas.on_changed.remove(self._set_checks)
        self._wait_for_leader(False)
        self.access.stop()

    def update(self) -> None:
        """Adapt to the member's state. Must be called when its leader or its role may have changed."""
        if self.member.is_plain_learner != self._is_learner:
            self._set_checks()
        self._wait_for_leader(not self.member.has_usable_leader)

    def _auth_changed(self) -> None:
        self._set_checks()
        self._open_calls.check_all()

    def _set_checks(self) -> None:
        """Set the checks that are needed now. On a voter without authentication, requests for keys have none."""
        self._is_learner = self.member.is_plain_learner
        checks = list(self.first_checks)
        if self._is_learner:
            checks.append(self._check_learner)
        if self.access.enabled:
            checks.append(self.access.check)
        checks += self.limit_checks()
        # Calls are always tracked, because authentication may be enabled during a call.
        checks.append(self._open_calls.track)
        self.table.set_checks(checks)

    # --- calls -------------------------------------------------------------------------------------

    def _check_learner(self, _: ServerMethod, handler: Handler) -> Handler:
        def checked(call: Call) -> None:
            if self.member.is_plain_learner:
                _check_for_learner(call)
            else:  # This member was promoted.
                self.update()
            handler(call)

        return checked

    def _with_leader(self, call: Call) -> None:
        method = self.table.by_path[call.method.path]
        if not self._has_leader_for(call):
            if self.member.is_plain_learner:
                _check_for_learner(call)
            raise NoLeaderError
        if method.kind is not StreamingKind.UNARY:
            self._streams.add(call)
        method.handler(call)

    def _has_leader_for(self, call: Call) -> bool:
        """Whether this member has the leader that ``call`` requires.

        A follower that is stuck still forwards keepalives, so that its clients keep their leases.
        """
        return self.member.has_usable_leader or (
            call.method.path == LEASE_KEEP_ALIVE.path and self.member.can_renew_leases
        )

    # --- streams without a leader ------------------------------------------------------------------

    def _wait_for_leader(self, waiting: bool) -> None:
        if waiting and self._leaderless is None:
            self._leaderless = self.call_later(LEADERLESS_TIMEOUTS * self.election_timeout_s, self._end_streams)
        elif not waiting and self._leaderless is not None:
            self._leaderless.cancel()
            self._leaderless = None

    def _end_streams(self) -> None:
        self._leaderless = None  # New streams that require a leader are refused until there is one.
        streams = [call for call in self._streams if not self._has_leader_for(call)]
        self._streams.difference_update(streams)
        for call in streams:
            try:
                call.interrupt(NoLeaderError())
            except Exception as error:
                self.log_failure(error, call.method.path)


def _check_for_learner(call: Call) -> None:
    """Check that a learner may answer ``call``: only Status, Snapshot, Inspect and serializable Range requests.

    Raises:
        NotForLearnerError, RPCError: a learner may not answer this request.
        google.protobuf.message.DecodeError: the call has a malformed Range request.
    """
    path = call.method.path
    if path in _FOR_LEARNERS or (path == RANGE.path and RangeRequest.FromString(call.message).serializable):
        return
    if call.head.metadata.get("client-api-version") in _EARLIER_CLIENTS:
        raise NotForLearnerError
    raise RPCError(Code.FAILED_PRECONDITION, NotForLearnerError.text)
