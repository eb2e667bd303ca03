"""Makes and applies plans on a cluster in memory."""

from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any, NamedTuple

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client.transport.channel import Channel
from twistedkv.keyspace.plans.executor import PlanExecutor
from twistedkv.keyspace.plans.plan import ExpiringKey, OmissionReason, Plan
from twistedkv.keyspace.plans.planner import LeasePolicy, Planner
from twistedkv.pb import methods
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.methods import Method
from twistedkv.protocols.rpc import Call, Handler, ServerMethod


class Content(NamedTuple):
    """What a key has."""

    value: bytes
    lease: int = 0


async def batches(*records: KeyValue | ExpiringKey) -> AsyncIterator[Sequence[KeyValue | ExpiringKey]]:
    """A file with these records."""
    yield records


async def apply_all(application: PlanExecutor) -> PlanExecutor:
    """Send all transactions."""
    async for _ in application.transactions():
        pass
    return application


def omitted(plan: Plan) -> dict[OmissionReason, list[bytes]]:
    """The names of the keys that a plan leaves out."""
    return {reason: each.keys for reason, each in plan.omitted.items()}


class PlanCase(MemoryClusterCase):
    """The test itself is the other client, and calls the member directly."""

    def setUp(self) -> None:
        super().setUp()
        self.client: Channel = self.channel()

    def intercept(self, method: Method[Any, Any], around: Callable[[Call, Handler], None]) -> None:
        """Pass the client's calls of a method to ``around``. Call this before the client connects."""
        service = self.cluster.methods[method.path].service
        self.cluster.replace(ServerMethod(method, lambda call: around(call, service)))

    def intercept_changes(self, around: Callable[[Call, Handler], None]) -> None:
        """Like :meth:`intercept`, for the transactions that apply a plan."""

        def choose(call: Call, service: Handler) -> None:
            request = pb.TxnRequest.FromString(call.message)
            if request.compare and request.success:
                around(call, service)
            else:
                service(call)

        self.intercept(methods.TXN, choose)

    def planner(self, *, live: bool = False, ended: bool = False, **options: Any) -> Planner:
        """A planner without a limit, unless the options have one."""
        return Planner(channel=self.client, leases=LeasePolicy(live, ended), **{"limit_bytes": None, **options})

    def apply(self, plan: Plan) -> PlanExecutor:
        """Apply a plan that nothing stops."""
        return self.run_now(apply_all(PlanExecutor(self.client, plan)))

    def put(self, key: bytes, value: bytes = b"v", lease: int = 0) -> int:
        """Write a key, and return the revision."""
        self.member.answer("Put", pb.PutRequest(key=key, value=value, lease=lease), "root")
        return self.member.store.revision

    def fill(self, prefix: bytes, count: int, value: bytes = b"v") -> list[bytes]:
        """Write numbered keys, and return them."""
        keys = [b"%s%05d" % (prefix, number) for number in range(count)]
        for start in range(0, count, 100):
            puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=value)) for key in keys[start : start + 100]]
            self.member.answer("Txn", pb.TxnRequest(success=puts), "root")
        return keys

    def delete(self, key: bytes) -> None:
        """Delete a key."""
        self.member.answer("DeleteRange", pb.DeleteRangeRequest(key=key), "root")

    def grant(self) -> int:
        """A new lease."""
        lease: int = self.member.answer("LeaseGrant", pb.LeaseGrantRequest(TTL=100_000), "root").ID
        return lease

    def revoke(self, lease: int) -> None:
        """End a lease."""
        self.member.answer("LeaseRevoke", pb.LeaseRevokeRequest(ID=lease), "root")

    def compact(self) -> None:
        """Drop the whole history."""
        self.member.answer("Compact", pb.CompactionRequest(revision=self.member.store.revision), "root")

    def state(self, revision: int = 0) -> dict[bytes, Content]:
        """All keys at a revision, or now."""
        request = pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)
        return {each.key: Content(each.value, each.lease) for each in self.member.answer("Range", request, "root").kvs}
