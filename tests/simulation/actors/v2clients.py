"""Clients of the v2 API. They check that each acknowledged change has happened, and after all changes that were
acknowledged before the request.

:mod:`tests.simulation.checks.raft` checks that all members have the same v2 store.
"""

from functools import partial
from typing import Any, Final

from twisted.internet.defer import Deferred, TimeoutError

from tests.simulation.actors.actor import Actor
from tests.simulation.checks.truth import V2Facts, Violation
from tests.support.security.encryption import MARKER
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.server.waiters import DeferredWaiter
from twistedkv.state.v2.errors import V2Error
from twistedkv.state.v2.events import V2Event
from twistedkv.state.v2.requests import ValueSet

PAUSE_S: Final = 0.5
PATIENCE_S: Final = 9.0
PATHS: Final = (b"/1/a", b"/1/d/a", b"/1/d/e/a", b"/1/d", b"/1/_h", b"/1/a/under")
CONDITIONS: Final[tuple[dict[str, Any], ...]] = (
    *({}, {}, {"PrevExist": True}, {"PrevExist": False}),
    *({"PrevValue": b"v1"}, {"PrevExist": True, "Refresh": True}, {"Dir": True}),
)


class V2Client(Actor):
    """A client that makes random requests to any member, one at a time. They begin behind the HTTP server."""

    def __init__(self, world: Any) -> None:
        super().__init__(world, PAUSE_S)

    async def act(self) -> None:
        machine, truth = self.pick(), self.world.truth
        if machine is None:
            return
        floor = truth.v2_acknowledged
        try:
            event = await self._propose(machine, self._request()).addTimeout(PATIENCE_S, self.world.clock)
        except V2Error, TimeoutError:
            return
        facts = V2Facts(event.index, event.action, event.node.key, event.node.value)
        if truth.v2_events.get(event.index) != facts:
            raise Violation(f"{facts} was acknowledged, and it is {truth.v2_events.get(event.index)}")
        if event.index <= floor:
            raise Violation(f"{facts} was acknowledged, and {floor} was before the question")
        truth.v2_acknowledged = max(truth.v2_acknowledged, event.index)

    def _propose(self, machine: Any, request: Request) -> Deferred[V2Event]:
        # As the API does it; then only the other members decode the log entry.
        is_simple = request == Request(Method="PUT", Path=request.Path, Val=request.Val)
        decoded = ValueSet(request.Path.decode(), request.Val.decode()) if is_simple else None
        waiter = DeferredWaiter()
        propose = partial(machine.member.requests.proposer.propose_v2, decoded=decoded)
        machine.process.time.from_outside(0.001, propose, request.SerializeToString(), waiter)
        return waiter.deferred

    def _request(self) -> Request:
        random = self.random
        path = random.choice(PATHS)
        kind = random.random()
        if kind < 0.15:
            return Request(Method="POST", Path=path, Val=MARKER + b"v" * self.world.plan.value_bytes)
        if kind < 0.35:
            return Request(Method="DELETE", Path=path, Recursive=random.random() < 0.5, Dir=random.random() < 0.5)
        request = Request(Method="PUT", Path=path, Val=b"v%d" % random.randrange(3), **random.choice(CONDITIONS))
        if random.random() < 0.3:
            request.Expiration = int((self.world.clock.wall_s() + random.uniform(0, 4)) * 1e9)
        return request
