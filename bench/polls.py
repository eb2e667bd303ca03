"""``python -m bench.polls``: what waiting long polls cost a member, in the HTTP API and in the v2 API.

Each row has a new member, so that no memory is left over from an earlier row. Each poll has a connection of its own,
whose memory is included. At the end all keys are written, and each poll must get its change.
"""

import argparse
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory

from bench import longpolls, rest
from bench.connections import HttpLoad
from bench.large.usage import cpu_s, memory_bytes
from bench.load import allow_open_files, key_of
from bench.report import markdown
from bench.streaming import WatchSource
from tests.support.load.loop import LoadError, Loop
from tests.support.servers.launchers.processes import TLSFiles, TwistedkvProcess
from tests.support.servers.launchers.shared import V2_OPTIONS

_VALUE = b"v" * 256
_WRITERS = 20
_SETTLE_S = 1.0  # The time that the member gets to read the last polls.
_TIMEOUT_S = 120.0
_OTHER_FILES = 1000  # The files that a process may have open besides the connections of the polls.


@dataclass(frozen=True, slots=True)
class Row:
    """One line of the table."""

    name: str  # on the command line
    title: str
    is_v2: bool
    has_one_key: bool  # otherwise each poll has its own
    wait_s: int = 3600  # a poll of the v2 API has no end
    idle_s: float = 10.0  # measured; a multiple of the periods of the member's timers, and of a short ``wait_s``


ROWS = (
    Row("v2-one", "v2 API, on one key", is_v2=True, has_one_key=True),
    Row("http-one", "HTTP API, on one key", is_v2=False, has_one_key=True),
    Row("v2-many", "v2 API, each on its own key", is_v2=True, has_one_key=False),
    Row("http-many", "HTTP API, each on its own key", is_v2=False, has_one_key=False),
    Row("http-30s", "the same, sent again every 30 s", is_v2=False, has_one_key=False, wait_s=30, idle_s=30.0),
)


@dataclass(frozen=True, slots=True)
class Cost:
    """The result of one row."""

    core_share: float  # of the whole member, while nothing changes
    poll_bytes: float


def measure(row: Row, polls: int, *, is_secure: bool, idle_s: float) -> Cost:
    """Start a member, and let ``polls`` long polls wait on it for ``idle_s``."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory()))
        tls = TLSFiles.make(directory / "tls") if is_secure else None
        member = TwistedkvProcess(directory / "member", tls, V2_OPTIONS[TwistedkvProcess])
        stack.callback(member.kill9)
        member.start()
        connect = partial(Loop, (member.host, member.http_port), tls.client_context("http/1.1") if tls else None)
        loop = stack.enter_context(closing(connect()))
        keys = [key_of(0 if row.has_one_key else number) for number in range(polls)]
        with closing(connect()) as writing:  # these connections would be idle until the member closes them
            _write(writing, row, member.address, sorted(set(keys)))
        _turn_for(loop, _SETTLE_S)

        before_bytes = memory_bytes(member.pid)
        changes: list[int] = []
        for key in keys:
            _begin(loop, _poll(row, member.address, key, changes.append))
        _turn_for(loop, _SETTLE_S)
        before_s = cpu_s(member.pid)
        _turn_for(loop, idle_s)
        cost = Cost((cpu_s(member.pid) - before_s) / idle_s, (memory_bytes(member.pid) - before_bytes) / polls)

        if changes:
            raise LoadError(f"{len(changes)} polls got a change before there was one")
        _write(loop, row, member.address, sorted(set(keys)))
        _turn_until(loop, lambda: len(changes) == polls)
        return cost


def main(arguments: list[str]) -> int:
    """Run the measurements and print the table; the exit status."""
    names = [row.name for row in ROWS]
    parser = argparse.ArgumentParser(prog="python -m bench.polls", description=__doc__)
    parser.add_argument("--rows", default=",".join(names), help=f"comma list of {', '.join(names)}")
    parser.add_argument("--polls", type=int, default=10_000, help="that wait at the same time (%(default)s)")
    parser.add_argument("--seconds", type=float, help="for which the CPU time is measured (10, or 30 for http-30s)")
    options = parser.parse_args(arguments)
    wanted = options.rows.split(",")
    for name in set(wanted) - set(names):
        parser.error(f"there is no {name!r}; rows: {', '.join(names)}")
    rows = [row for row in ROWS if row.name in wanted]
    allow_open_files(options.polls + _OTHER_FILES)
    costs: dict[bool, list[Cost]] = {False: [], True: []}
    for row, is_secure in product(rows, costs):
        cost = measure(row, options.polls, is_secure=is_secure, idle_s=options.seconds or row.idle_s)
        costs[is_secure].append(cost)
        sys.stderr.write(f"{row.name}{' over TLS' * is_secure}: {cost}\n")
    columns = [[f"{options.polls:,} waiting polls", *(row.title for row in rows)]]
    for is_secure, suffix in ((False, ""), (True, " over TLS")):
        columns.append([f"% of a core{suffix}", *(f"{100 * each.core_share:.2f}" for each in costs[is_secure])])
        columns.append([f"KiB each{suffix}", *(f"{each.poll_bytes / 1024:.1f}" for each in costs[is_secure])])
    sys.stdout.write(f"{markdown(columns)}\n")
    return 0


def _poll(row: Row, address: str, key: bytes, got: Callable[[int], None]) -> WatchSource:
    if row.is_v2:
        return longpolls.PollLoad(address, key, len(_VALUE), got)
    return rest.PollLoad(address, key, len(_VALUE), got, row.wait_s)


def _begin(loop: Loop, poll: WatchSource) -> None:
    loop.add(poll)
    _turn_until(loop, lambda: bool(poll.created))


def _write(loop: Loop, row: Row, address: str, keys: Sequence[bytes]) -> None:
    request = longpolls.set_request if row.is_v2 else rest.put_request
    requests = (request(address, key, _VALUE) for key in keys)
    writers = [HttpLoad(requests, 0, lambda _: None) for _ in keys[:_WRITERS]]  # a silent one would be closed
    for writer in writers:
        loop.add(writer)
    _turn_until(loop, lambda: not any(writer.in_flight for writer in writers))


def _turn_for(loop: Loop, seconds: float) -> None:
    end_s = time.monotonic() + seconds
    while time.monotonic() < end_s:
        loop.turn()


def _turn_until(loop: Loop, condition: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + _TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline_s:
            raise LoadError(f"responses are still missing after {_TIMEOUT_S:.0f} s")
        loop.turn()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
