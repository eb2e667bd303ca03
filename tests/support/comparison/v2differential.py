"""Compares the v2 API of etcd and twistedkv by a random sequence of requests and long polls.

Both servers must be in the same state at the beginning. :mod:`tests.support.comparison.v2comparison` decides which
responses are equivalent.

To run it manually, see ``python -m tests.support.comparison.v2differential --help``. It prints the seed and the step
of a difference. The shortest run that reproduces it has the same seed and that number of steps.
"""

import argparse
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from random import Random

from tests.support.clients.v2 import V2Client, V2Request, V2Response
from tests.support.comparison.v2badinput import DIRECTORIES, FORMS, PAGES, PARAMETERS, PATHS, SIZES
from tests.support.comparison.v2operations import Ask, Expire, Finish, Open, Step, V2OperationSource, target_of
from tests.support.comparison.v2pair import ComparedServers, OpenPoll, Parted, poll_of
from tests.support.servers.launchers.processes import EtcdProcess, ServerProcess, TLSFiles, TwistedkvProcess
from tests.support.servers.launchers.shared import V2_OPTIONS, start_for_v2, start_shared

# Without this option, a member that has just started refuses membership changes.
_OPTIONS = ("--strict-reconfig-check=false", "--cors=*")  # The second is etcd's default.
TABLES = {
    "directories": DIRECTORIES,
    "parameters": PARAMETERS,
    "forms": FORMS,
    "paths": PATHS,
    "sizes": SIZES,
    "pages": PAGES,
}
_CHECK_EVERY = 100  # The number of steps between comparisons of the whole tree.


@dataclass(frozen=True, slots=True)
class V2Difference:
    """A step with different results."""

    seed: int
    number: int  # of the step, from 1
    step: Step
    request: str  # the one of the step's requests that was answered differently
    expected: str
    found: str

    def __str__(self) -> str:
        return (
            f"seed {self.seed}, step {self.number}: {self.step}\n  asked    {self.request}\n"
            f"  expected {self.expected}\n  found    {self.found}\n"
            f"  again: python -m tests.support.comparison.v2differential --seed {self.seed} --steps {self.number}"
        )


class Run:
    """One random sequence.

    Args:
        pair: in equal states.
        seed: of the dice.
        expire_odds: of a step that waits for keys to expire; it takes more than two seconds.
    """

    def __init__(self, pair: ComparedServers, seed: int, expire_odds: float = 0.0) -> None:
        self._pair = pair
        self._seed = seed
        self._source = V2OperationSource(Random(seed), expire_odds)
        self._polls: list[OpenPoll] = []

    def run(self, steps: int) -> V2Difference | None:
        """Take this number of steps, and return the first difference, if there is one."""
        number, step = 0, None
        try:
            self._pair.wipe()
            for number in range(1, steps + 1):
                step = self._source.next()
                self._take(step)
                if number % _CHECK_EVERY == 0 or number == steps:
                    self._pair.compare_trees()
            for step in self._source.finish_all():
                self._take(step)
        except Parted as parted:
            step = step or Ask(V2Request("GET", target_of([])))
            return V2Difference(self._seed, number, step, parted.request, parted.expected, parted.found)
        finally:
            for poll in self._polls:
                poll.expected.close()
                poll.found.close()
        return None

    def expire(self) -> None:
        """Take a step that waits for keys to expire.

        Raises:
            Parted: something is not the same.
        """
        self._take(self._source.expiry())

    def _take(self, step: Step) -> None:
        match step:
            case Ask():
                if step.only_on_file is None or not self._is_directory(step.only_on_file):
                    self._ask(step.request)
            case Open():
                self._polls.append(self._pair.open(step))
            case Finish():
                self._pair.finish(self._polls.pop(step.number))
            case Expire():
                self._expire(step)

    def _ask(self, request: V2Request) -> V2Response:
        reply = self._pair.ask(request)
        self._source.follow(request, reply)
        return reply

    def _is_directory(self, path: bytes) -> bool:
        elements = [element for element in path.split(b"/") if element]
        reply = self._ask(V2Request("GET", target_of(elements, b"sorted=true")))
        return reply.status == 200 and b'"dir":true' in reply.body.partition(b'"nodes":')[0]

    def _expire(self, step: Expire) -> None:
        """Watch the expiring keys from above, from below and at their paths, and wait for the last one."""
        place = step.place.strip(b"/")
        watched = [
            *(([], True, True), ([place], True, True), ([place, b"ed"], False, False), ([place, b"e0"], False, True)),
            *(([place, b"ed", b"x", b"y"], False, False), ([place, b"ed", b"x"], True, True)),
        ]
        polls = [
            self._pair.open(poll_of(path, recursive=recursive, stream=stream)) for path, recursive, stream in watched
        ]
        *before, final = step.requests
        for request in before:
            self._ask(request)
        awaited = self._pair.open(poll_of([step.last.strip(b"/")], recursive=False, stream=True))
        made = self._ask(final)
        last_index = int(made.one("x-etcd-index") or 0) + 1  # an event of it after it was made: its end
        self._pair.compare(awaited, last_index)
        for poll in polls:
            self._pair.finish(poll)
        self._pair.compare_trees()


@dataclass(frozen=True, slots=True)
class Shared:
    """Two servers that the tests of this process share, as long as they are in the same state."""

    servers: list[ServerProcess]
    pair: ComparedServers


_SHARED: dict[tuple[type[ServerProcess], ...], Shared] = {}


def shared_pair(*kinds: type[ServerProcess]) -> ComparedServers:
    """Return two running servers without keys. They are replaced if a test has left them in different states.

    Raises:
        ServerFailed: one does not start.
    """
    if shared := _SHARED.pop(kinds, None):
        try:
            shared.pair.wipe()
        except Parted:
            shared.pair.close()
            for server in shared.servers:
                server.kill9()
        else:
            return _SHARED.setdefault(kinds, shared).pair
    servers = start_shared(*kinds, options=_OPTIONS)
    return _SHARED.setdefault(kinds, Shared(servers, ComparedServers(*map(V2Client, servers)))).pair


def compare_random_steps(seed: int, steps: int) -> None:
    """Run a sequence on etcd and twistedkv.

    Raises:
        AssertionError: they differ, or the sequence had too few events to prove anything.
    """
    pair = shared_pair(EtcdProcess, TwistedkvProcess)
    before = pair.events
    difference = Run(pair, seed).run(steps)
    assert not difference, str(difference)
    assert pair.events - before > 5, f"seed {seed} has only {pair.events - before} events"


def main(arguments: list[str]) -> int:
    """Run sequences against real etcd and twistedkv, and write the first difference of each; the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.support.comparison.v2differential", description=main.__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(
        "--seeds", type=int, default=1, help="so many, from --seed on, each with new servers (default 1)"
    )
    parser.add_argument("--steps", type=int, default=3000)
    parser.add_argument("--expire", type=float, default=0.0, help="odds of a step that waits for keys to expire")
    parser.add_argument("--tables", action="store_true", help="before each sequence also the tables of bad input")
    parser.add_argument("--plaintext", action="store_true", help="without TLS")
    parser.add_argument("--subject", choices=["twistedkv", "etcd"], default="twistedkv")
    chosen = parser.parse_args(arguments)
    kinds = [EtcdProcess, TwistedkvProcess if chosen.subject == "twistedkv" else EtcdProcess]
    tables = TABLES if chosen.tables else {}
    failed = False
    for seed in range(chosen.seed, chosen.seed + chosen.seeds):
        with tempfile.TemporaryDirectory() as scratch:
            tls = None if chosen.plaintext else TLSFiles.make(Path(scratch) / "tls")
            servers = [
                kind(Path(scratch) / f"{n}", tls, (*V2_OPTIONS[kind], *_OPTIONS)) for n, kind in enumerate(kinds)
            ]
            try:
                start_for_v2(servers)
                pair = ComparedServers(*map(V2Client, servers))
                for name, table in tables.items():
                    for wrong in pair.table(table):
                        failed = True
                        sys.stdout.write(f"{name} {wrong}\n")
                difference = Run(pair, seed, chosen.expire).run(chosen.steps)
                pair.close()
            finally:
                for server in servers:
                    server.stop()
        if difference:
            failed = True
            sys.stdout.write(f"{difference}\n")
        sys.stdout.write(
            f"{chosen.steps} steps with seed {seed}, {pair.events} events: {'parted' if difference else 'equal'}\n"
        )
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
