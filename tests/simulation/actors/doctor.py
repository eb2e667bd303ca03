"""An administrator who has the members test their links and their backups, as `tkv doctor` does."""

from typing import Any

from tests.simulation.actors.actor import Actor
from tests.simulation.checks.truth import Violation
from twistedkv.pb.diagnosis_pb2 import BackupVerification, InspectRequest, RehearseRequest
from twistedkv.pb.methods import INSPECT, REHEARSE

_LINKS_S = 10.0  # The longest that a round of tests takes; a call may join one that has begun.


class Doctor(Actor):
    """No member calls a link good that is cut, or claims to have restored a revision that never existed."""

    def __init__(self, world: Any) -> None:
        super().__init__(world, pause_s=5.0)

    async def act(self) -> None:
        self.disconnect()
        await self._check_links()
        await self._check_rehearsal()

    async def _check_links(self) -> None:
        world = self.world
        began_s = world.clock.seconds()
        response = await self.ask(INSPECT, InspectRequest(), _LINKS_S + 2)
        me = response.header.member_id
        for link in response.links:
            world.note("broken link" if link.error else "good link", me, link.member)
            cut_s = min(world.network.cut_since_s(me, link.member), world.network.cut_since_s(link.member, me))
            if not link.error and cut_s < began_s - _LINKS_S / 2:
                raise Violation(f"{me:x} calls its link to {link.member:x} good, which was cut at {cut_s}")

    async def _check_rehearsal(self) -> None:
        world = self.world
        last = (await self.ask(REHEARSE, RehearseRequest(patience_seconds=2), 4.0)).last
        if last.outcome == BackupVerification.RESTORED:
            world.note("rehearsal", 0, last.revision)
            if not 1 <= last.revision <= world.truth.revision:
                raise Violation(f"a rehearsal has restored the revision {last.revision}, which never existed")
