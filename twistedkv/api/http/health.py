"""Connects the health endpoints to the member."""

from collections.abc import Callable, Iterable

from twisted.internet.defer import Deferred, fail, maybeDeferred

from twistedkv.errors import DOCTOR_ADVICE, Code, RPCError, StoppedError
from twistedkv.pb.rpc_pb2 import NOSPACE, AlarmType, RangeRequest
from twistedkv.scheduling.slices import at_once
from twistedkv.server.member import Member

_ANY_KEY = RangeRequest(key=b"\0", range_end=b"\0", count_only=True)
_LOG_UNAVAILABLE = "the log's database is unavailable; the member's log says why"


class MemberHealth:
    """The member's state for ``/health``, ``/livez``, ``/readyz`` and ``/version``."""

    def __init__(self, member: Member, is_stopping: Callable[[], bool] = lambda: False) -> None:
        self.is_stopping = is_stopping
        self._member = member
        self._applier = member.state.applier
        self._database = member.state.database
        self._reads = member.requests.reads
        self._release = member.cluster.release
        self._wal_writer = member.wal.writer
        self._watchdog = member.watchdog

    @property
    def server_version(self) -> str:
        """The release of etcd that this member reports."""
        return self._release.server

    @property
    def cluster_version(self) -> str:
        """The cluster version; empty until the cluster has decided on one."""
        return self._release.cluster

    @property
    def has_leader(self) -> bool:
        """Whether this member knows a leader."""
        return self._member.leader != 0

    @property
    def is_learner(self) -> bool:
        """Whether this member is a learner, which refuses most requests. A replica does not count as one."""
        return self._member.is_plain_learner

    @property
    def database_stalled_s(self) -> float:
        """How long the database has not accepted changes; 0 if that is less than a minute."""
        return self._database.stalled_s

    @property
    def obstacle(self) -> str:
        """What this member cannot do because it is stuck, or empty.

        The text is public, so it names no file or server.
        """
        if self._wal_writer.unavailable:
            return _LOG_UNAVAILABLE
        watchdog = self._watchdog
        return f"the member {watchdog.stuck.value}{DOCTOR_ADVICE} says why" if watchdog.is_stuck else ""

    @property
    def is_disk_full(self) -> bool:
        """Whether the WAL's disk is full."""
        return self._wal_writer.full

    @property
    def lacks_commits(self) -> bool:
        """Whether writes have been waiting for a quorum for a long time, although there is a leader."""
        return self._watchdog.lacks_commits

    def probe(self) -> Deferred[None]:
        """Fires when :attr:`obstacle` is up to date. If the disk hangs, that takes a few election timeouts."""
        return self._watchdog.probe()

    def alarms(self) -> Iterable[str]:
        """The names of the alarms of all members. A full disk counts as one, and so does a replica's full memory."""
        data_bytes, room_bytes = self._member.data_memory()
        full = [AlarmType.Name(NOSPACE)] if self._wal_writer.full or data_bytes >= room_bytes else []
        return dict.fromkeys([*full, *(AlarmType.Name(alarm.alarm) for alarm in self._applier.alarms.listed())])

    def linearizable_check(self) -> Deferred[None]:
        """Fires after a successful linearizable read, or fails with the reason. Takes at most the request timeout."""
        if self._wal_writer.unavailable:
            return fail(RPCError(Code.UNAVAILABLE, _LOG_UNAVAILABLE))
        if self._watchdog.is_stuck and not self._reads.is_alone and not self._wal_writer.full:
            return fail(RPCError(Code.UNAVAILABLE, self.obstacle))  # The read would only time out.
        return self._reads.until_readable().addCallback(lambda _: self._read())

    def serializable_check(self) -> Deferred[None]:
        """Fires after a successful read of this member's own state, or fails with the reason."""
        return maybeDeferred(self._read)

    def _read(self) -> None:
        """Read from memory only, so that a slow database does not make the check fail."""
        if self._member.stopped:
            raise StoppedError
        at_once(self._applier.store.range(_ANY_KEY))
