"""All members give a revision the same time: that of its log entry, which is not after the revision was reached."""

from typing import Any

from tests.simulation.checks.truth import Violation
from twistedkv.api.services.history import find_times
from twistedkv.pb.history_pb2 import TimesRequest
from twistedkv.server.clusterclock import MAX_SKEW_S, PROMPT_S
from twistedkv.state.entrytime import second_in


async def check_times(world: Any) -> None:
    """Check the times in a cluster that has recovered, unless clocks were wrong.

    Members without the extensions add no times to their entries, like those of etcd and of 1.5.0. Each member then
    dates these entries itself, or not at all.

    Raises:
        Violation: a member has a wrong time, or lacks one.
    """
    if world.counts["clock"]:
        return
    truth = world.truth
    oldest = max(truth.entries[truth.last].compacted + 1, 2)
    request = TimesRequest(revisions=range(oldest, truth.revision + 1))
    logged, last_second = {}, 0
    for entry in (entry for entry in truth.entries.values() if entry.rows):
        second = second_in(entry.data)
        last_second = max(last_second, second)
        logged[entry.revision] = last_second if second >= last_second - MAX_SKEW_S else 0
    for machine in world.cluster.belonging():
        answer = await machine.member.state.database.run_after_flush(find_times, request, oldest, truth.revision, 0)
        for revision, second in zip(request.revisions, answer.seconds, strict=True):
            if world.plan.is_mixed:
                is_right = not second or logged[revision] <= second <= truth.reached_s[revision] + PROMPT_S
            else:
                is_right = second == logged[revision] <= truth.reached_s[revision]
            if not is_right and (second or not machine.was_damaged):
                raise Violation(
                    f"{machine.name} dates revision {revision} at {second}; it was proposed at {logged[revision]}, "
                    f"and reached at {truth.reached_s[revision]}"
                )
