"""twistedkvctl prints the same as etcdctl, with servers of etcd and of twistedkv.

The command lines are in ``command_lines/*.txt``; :mod:`tests.support.comparison.command_lines` explains the format.
"""

from concurrent.futures import ThreadPoolExecutor
from itertools import repeat
from pathlib import Path

from tests.support.clients.programs import TWISTEDKVCTL, Binary
from tests.support.comparison.command_lines import ProgramSide, difference, parse
from tests.support.etcd import V3_7, etcd_binary
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import start_together
from tests.support.servers.launchers.processes import Etcd37Process, ServerProcess, TwistedkvProcess, free_ports

_FILES = sorted(Path(__file__).with_name("command_lines").glob("*.txt"))


class CommandLineTests(ServerCase):
    """Runs both programs against both kinds of servers: four servers, which all reach the same revisions."""

    def setUp(self) -> None:
        super().setUp()
        peer_port = free_ports(1)[0]
        self.sides: list[ProgramSide] = []
        for kind in (Etcd37Process, TwistedkvProcess):
            for program in (Binary(etcd_binary("etcdctl", V3_7)), TWISTEDKVCTL):
                number = str(len(self.sides))
                like_etcd = ["--enable-v2=false"] if kind is TwistedkvProcess else []  # or `auth enable` warns
                options = ["--unsafe-no-fsync", *like_etcd]
                server: ServerProcess = kind(self.directory / f"server{number}", options=options)
                server.advertised_peer_url = f"http://127.0.0.1:{peer_port}"  # gives all of them the same member ID
                self.addCleanup(server.kill9)
                scratch = self.directory / number
                scratch.mkdir()
                self.sides.append(ProgramSide(program, server, scratch))
        start_together([side.server for side in self.sides])

    def test_output_and_status_are_etcdctls(self) -> None:
        """Every command line has etcdctl's exit status and output, unless the file gives a reason for a difference."""
        self.assertTrue(_FILES)
        differences = []
        with ThreadPoolExecutor(len(self.sides)) as pool:
            for path in _FILES:
                revision = max(pool.map(ProgramSide.clear, self.sides)) + 2
                list(pool.map(ProgramSide.advance_to, self.sides, repeat(revision)))
                lines = parse(path)
                results = pool.map(lambda side, lines=lines: [side.run(line) for line in lines], self.sides)
                for server, expected, found in zip(("etcd", "twistedkv"), *[iter(results)] * 2, strict=True):
                    for line, *both in zip(lines, expected, found, strict=True):
                        if text := difference(line, *both):
                            differences.append(f"on {server}: {text}")
        self.assertEqual(differences, [], "\n\n".join(["", *differences]))
