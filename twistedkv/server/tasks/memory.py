"""Acts on the account of a member's memory: resizes caches and queues, and raises and clears the alarm."""

from math import inf
from typing import Final, NamedTuple

from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.config.memory import RESERVE_BYTES, mib_text, unused_heap_bytes
from twistedkv.config.memoryaccount import NEARLY_FULL, Part
from twistedkv.errors import KVError, MustStopError
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import NOSPACE, AlarmRequest
from twistedkv.scheduling.periodic import PeriodicTask
from twistedkv.server.member import Member
from twistedkv.server.snapshot.load import LOADING_BYTES

CHECK_S: Final = 0.05  # Data can grow by some megabytes in this time.
UNLIMITED_CHECK_S: Final = 1.0  # Without a limit, there are only alarms to clear.
_STEP_BYTES: Final = 256 << 10  # The real memory is measured when the account has changed by this much,
_MEASURED_S: Final = 1.0  # and otherwise at this interval.
_CLEARED_BELOW: Final = 0.95  # The alarm is cleared when the data takes less than this share of its room.

_log = Logger()


class _Measurement(NamedTuple):
    at_s: float
    used_bytes: int  # By the account.
    data_bytes: int


class MemoryCheck(PeriodicTask):
    """Stops the growth of the cluster's data while this member is full.

    A replica raises no alarm, because it must not stop the cluster. It stops itself before its memory runs out.
    """

    expected_errors = (KVError,)

    def __init__(self, member: Member) -> None:
        super().__init__(member.reactor, CHECK_S if member.config.memory else UNLIMITED_CHECK_S)
        self._member = member
        self._memory = member.host.memory
        self._applier = member.state.applier
        self._share = 0.0  # The share of their room that the data take.
        self._has_warned = False
        self._measured = _Measurement(-inf, 0, member.data_memory()[0])
        self._safe_data_bytes = self._measured.data_bytes  # The least data since the free memory was last ample.

    def tick(self) -> None:
        """Let the value cache and the write queues follow the account."""
        member, memory, index = self._member, self._memory, self._applier.store.index
        if not memory.limit.is_limited:
            return
        used_bytes = memory.used_bytes()
        has_changed = abs(used_bytes - self._measured.used_bytes) > _STEP_BYTES
        if memory.limit.hard and (has_changed or abs(self._clock.seconds() - self._measured.at_s) > _MEASURED_S):
            self._measure(used_bytes)
        others_bytes = used_bytes + memory.unseen_bytes - memory.used_bytes(Part.CACHE)
        index.limit_bytes = member.config.cache_bytes_beside(others_bytes)
        if index.resident_bytes > index.limit_bytes:
            index.evict()
        member.requests.proposer.write_queues.resize()
        data_bytes, room_bytes = member.data_memory()
        self._share = data_bytes / room_bytes
        if self._share > NEARLY_FULL and not self._has_warned:
            _log.warn(
                "more data will soon not fit in memory: keys, leases and users take {size}, and {limit} leaves them "
                "{room}; raise the limit, or delete keys",
                size=mib_text(data_bytes),
                limit=str(memory.limit.hard),
                room=mib_text(room_bytes),
            )
        self._has_warned = self._share > NEARLY_FULL * (_CLEARED_BELOW if self._has_warned else 1)

    def _measure(self, used_bytes: int) -> None:
        """Correct the account by the real memory. Freed memory may be unusable for objects of another size."""
        member, memory, limit = self._member, self._memory, self._memory.limit.hard
        free_bytes, (data_bytes, _) = limit.free_bytes(), member.data_memory()
        growth_bytes = data_bytes - self._measured.data_bytes
        self._measured = _Measurement(self._clock.seconds(), used_bytes, data_bytes)
        least_bytes, ample_bytes = limit.margin_bytes * 3 // 2, limit.margin_bytes * 2
        if limit.cgroup is not None:
            memory.unseen_bytes = max(memory.room_bytes - used_bytes - (free_bytes - RESERVE_BYTES), 0)
        elif free_bytes <= ample_bytes:
            free_bytes += unused_heap_bytes() // 2  # A ulimit counts that, too. Some of it is in small pieces.
        self._safe_data_bytes = min(self._safe_data_bytes, data_bytes)
        if free_bytes > ample_bytes:
            member.fitting_bytes, self._safe_data_bytes = memory.room_bytes, data_bytes
        elif free_bytes < least_bytes and data_bytes > self._safe_data_bytes + _STEP_BYTES:
            member.fitting_bytes = min(member.fitting_bytes, data_bytes)
        if growth_bytes > 0 and data_bytes > memory.room_bytes * 7 // 8 and free_bytes < LOADING_BYTES + growth_bytes:
            text = f"the cluster's data has outgrown {limit}; give this member as much as the others"
            member.lifecycle.halt(Failure(MustStopError(text)))

    async def check(self) -> None:
        """Raise or clear this member's alarm, and clear those of former members."""
        member, raised = self._member, self._applier.alarms.for_memory
        me = member.cluster.member_id
        if not member.leader:
            return
        if self._share >= 1 and me not in raised and not member.config.replica:
            await self._propose(AlarmRequest.ACTIVATE, me)
            _log.error("the memory is full, so the cluster rejects new data; `tkv doctor` says how to make room")
        elif me in raised and self._share < _CLEARED_BELOW:
            await self._propose(AlarmRequest.DEACTIVATE, me)
            _log.info("cleared the NOSPACE alarm, because the memory has room again")
        elif raised and member.is_leader:
            for former in sorted(raised - self._applier.membership.members.keys()):
                await self._propose(AlarmRequest.DEACTIVATE, former)

    def report(self, error: BaseException) -> None:
        _log.warn("cannot change the alarm for full memory, will retry: {error}", error=error)

    async def _propose(self, action: AlarmRequest.AlarmAction, member_id: int) -> None:
        alarm = AlarmRequest(action=action, memberID=member_id, alarm=NOSPACE)
        await self._member.requests.proposer.propose_request(InternalRaftRequest(alarm=alarm, for_memory=True))
