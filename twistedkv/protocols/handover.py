"""Sends the clients of a member that is about to stop to the other members, in steps.

Each client resumes its watches and renewals elsewhere. If thousands do that at once, renewals wait for seconds.

A load balancer chooses a member only for a new connection, so its clients get a GOAWAY. A client that has dialed one
member's own URL only has those calls ended: after a GOAWAY, etcd's Go client would repeat its TLS handshake here.

The ports stay open, so a client that has no other member comes back, and is served until the stop. In a rolling
restart, that includes those that have yet to reconnect to the previous one.

A load balancer that has not noticed the stop sends clients back, too. A port that closes resets the connections that
are being opened, and gRPC then fails their calls. So no GOAWAY is sent in the last second. Clients that get theirs
after the port has closed are safe, because a load balancer tries another member if it is refused.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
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
RETURN_STEPS: Final = 10  # The time for a client to come back. etcd's waits for half a second before it renews again.

_log = Logger()


async def hand_over_clients(
    connections: Sequence[AcceptedConnection],
    clock: IReactorTime,
    is_useful: Callable[[], bool],
    client_urls: Iterable[str] = (),
) -> None:
    """End the endless calls of each connection once. Returns early when ``is_useful`` returns false.

    Args:
        client_urls: those of all members. If several members advertise a URL, it is that of a load balancer.
    """
    authorities = Counter(url.partition("://")[2].lower().encode() for url in client_urls)
    clients = [connection for connection in connections if connection.has_endless_call]
    # Only direct clients are left to the stop, because the others need a handshake to leave. Those add no steps.
    direct = [connection for connection in clients if authorities[connection.authority] == 1][:-FEW_CLIENTS]
    balanced = [connection for connection in clients if authorities[connection.authority] != 1]
    excess, end_s = len(clients) - FEW_CLIENTS, clock.seconds() + MAX_HANDOVER_S
    if excess > 0 and is_useful():
        _log.info("handing {count} clients over to the other members", count=len(clients))
    while excess > 0 and is_useful() and (left_s := end_s - clock.seconds()) > 0:
        pace = ceil(max(CLIENTS_PER_S, (excess + FEW_CLIENTS) / left_s) * STEP_S)
        steps = ceil(excess / pace)
        for rest, own_steps in (direct, steps), (balanced, steps + 1 - RETURN_STEPS):
            count = ceil(len(rest) / own_steps) if own_steps > 0 else 0
            for connection in rest[:count]:
                connection.end_endless_calls(close=rest is balanced)
            del rest[:count]
        excess -= pace
        await deferLater(clock, STEP_S)
