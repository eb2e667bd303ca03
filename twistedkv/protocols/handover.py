"""Sends the clients of a member that is about to stop to the other members, in steps.

Each client resumes its watches and renewals elsewhere. If thousands do that at once, renewals wait for seconds.

The connections are ended, and not only their calls, because a load balancer chooses a member only for a new connection.
The ports stay open, so a client that has no other member comes back, and is served until the stop. In a rolling
restart, that includes those that have yet to reconnect to the previous one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import ceil
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedkv.protocols.port import AcceptedConnection

FEW_CLIENTS: Final = 250  # This many can leave at once, so they do not delay the stop.
CLIENTS_PER_S: Final = 250  # The rate is higher if that is needed to finish in time.
MAX_HANDOVER_S: Final = 6.0  # The whole stop should fit into the 10 seconds that `docker stop` allows by default.
STEP_S: Final = 0.1

_log = Logger()


async def hand_over_clients(
    connections: Sequence[AcceptedConnection], clock: IReactorTime, is_useful: Callable[[], bool]
) -> None:
    """End the connections that have endless calls. Returns early when ``is_useful`` returns false."""
    rest = [connection for connection in connections if connection.has_endless_call]
    # Only the excess sets the pace. The other clients are spread over its steps, instead of all leaving at the stop.
    excess = len(rest) - FEW_CLIENTS
    end_s = clock.seconds() + MAX_HANDOVER_S
    if excess > 0 and is_useful():
        _log.info("handing {count} clients over to the other members", count=len(rest))
    while excess > 0 and is_useful() and (left_s := end_s - clock.seconds()) > 0:
        pace = round(max(CLIENTS_PER_S, (excess + FEW_CLIENTS) / left_s) * STEP_S)
        count = ceil(len(rest) * pace / excess)
        for connection in rest[:count]:
            connection.hand_over()
        del rest[:count]
        excess -= pace
        await deferLater(clock, STEP_S)
