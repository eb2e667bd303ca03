"""Sends the clients of a member that is about to stop to the other members, in steps.

Each client resumes its watches and renewals elsewhere. If thousands do that at once, renewals wait for seconds.

Only those calls are ended, while the ports and connections stay open. So a client that has no other member comes back,
and is served until the stop. In a rolling restart, that includes those that have yet to reconnect to the previous one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import ceil
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedkv.protocols.port import AcceptedConnection

FEW_CLIENTS: Final = 250  # This many can leave at once, so they are left to the stop.
CLIENTS_PER_S: Final = 250  # The rate is higher if that is needed to finish in time.
MAX_HANDOVER_S: Final = 6.0  # The whole stop should fit into the 10 seconds that `docker stop` allows by default.
STEP_S: Final = 0.1

_log = Logger()


async def hand_over_clients(
    connections: Sequence[AcceptedConnection], clock: IReactorTime, is_useful: Callable[[], bool]
) -> None:
    """End the endless calls of each connection once. Returns early when ``is_useful`` returns false."""
    rest = [connection for connection in connections if connection.has_endless_call]
    end_s = clock.seconds() + MAX_HANDOVER_S
    if len(rest) > FEW_CLIENTS and is_useful():
        _log.info("handing {count} clients over to the other members", count=len(rest))
    while len(rest) > FEW_CLIENTS and is_useful() and (left_s := end_s - clock.seconds()) > 0:
        count = ceil(max(CLIENTS_PER_S, len(rest) / left_s) * STEP_S)
        for connection in rest[:count]:
            connection.end_endless_calls()
        del rest[:count]
        await deferLater(clock, STEP_S)
