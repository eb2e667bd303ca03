"""The pace at which a stopping member sends its clients to the other members.

Each client resumes its watches and renewals elsewhere. If thousands do that at once, renewals wait for seconds. In a
rolling restart, many of them also have no connection to the previous member yet, and need this one until then.
"""

from __future__ import annotations

from math import ceil
from typing import Final

FEW_CLIENTS: Final = 250  # Up to this many leave at once.
CLIENTS_PER_S: Final = 250  # The rate is higher if that is needed to finish in time.
MAX_HANDOVER_S: Final = 6.0  # The whole stop must fit into the 10 seconds that `docker stop` allows by default.
STEP_S: Final = 0.1


def clients_in_step(remaining: int, elapsed_s: float) -> int:
    """How many of the remaining clients leave now. The next step follows after :data:`STEP_S`."""
    if remaining <= FEW_CLIENTS or elapsed_s >= MAX_HANDOVER_S:
        return remaining
    return ceil(max(CLIENTS_PER_S, remaining / (MAX_HANDOVER_S - elapsed_s)) * STEP_S)
