"""Counts the instructions of a Put, a Range and a watch event, and compares them with recorded figures.

A real member runs under valgrind, with TLS, its WAL and SQLite. The clients run in another process and take turns with
the member, whose clock they set. So the member does the same in every run, however busy the machine is. The kernel's
instructions are not counted. A Put is also counted on each member of a cluster; see :mod:`bench.instructions.cluster`.

Counts of the same code differ by up to about half a percent. Python caches attributes by the addresses of their names,
so which of them collide in that cache depends on all that was allocated before, down to the path of the checkout.
"""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]  # The root directory of the checkout.
KEYS = 10_000  # This is also the number of Puts that are counted, after which the member updates its index by key.

# In the member's temporary directory:
DATA = "data"
SOCKET = "clients.sock"


class CountError(Exception):
    """The instructions cannot be counted."""
