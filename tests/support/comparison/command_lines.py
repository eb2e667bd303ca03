"""Command lines that etcdctl and twistedkvctl have to answer alike.

A file has one command line a line, as written after ``etcdctl``, with the shell's quotes. The lines below it belong to
it:

- ``< text``: a line of its standard input.
- ``~ reason``: why our output may differ. The exit status has to be equal, unless the reason begins with ``status``.
- ``^C 3``: press Ctrl-C after three lines of output.
- ``^D 3``: end the standard input only after three lines of output.

``#`` begins a comment. A file begins with no keys and no leases. It has to remove users, members and alarms itself.
Arguments and input may have variables:

- ``$REV``, ``$REV+2``: the revision at the beginning of the file, and two later.
- ``$LEASE``: the lease that was granted last. ``$MEMBER``: the server's member ID. ``$ADDED``: the member added last.
- ``$ENDPOINT``: the server's URL. ``$ETCDCTL``: another etcdctl or twistedkvctl is not needed; files are in ``.``, an
  empty directory.
"""

import re
import shlex
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from pathlib import Path

from tests.support.clients.etcdctl import environment_for
from tests.support.clients.programs import Ended, Pause, Program, run
from tests.support.clients.v3 import GrpcioClient
from tests.support.servers.launchers.processes import ServerProcess
from twistedkv.pb import rpc_pb2 as pb

_VARIABLE = re.compile(r"\$([A-Z]+)(?:\+(\d+))?")
_PATIENCE = "--command-timeout=60s"
_REMEMBERED = {
    "LEASE": re.compile(rb"lease ([0-9a-f]{16}) granted"),
    "ADDED": re.compile(rb"Member +([0-9a-f]+) added"),
}
# What differs between two runs of one program. All but these must be equal, also revisions and the IDs of members.
_MASKS = (
    (r"(?m)^\{\"level\":.*\n", ""),  # the client's own log
    (r"(?m)^Hint: .*\n", ""),  # ours, after etcdctl's text
    (r"127\.0\.0\.1:\d{5}", "127.0.0.1:PORT"),
    (r"(?:(?<=Member) +|\b)[0-9a-f]{13,16}\b", "ID"),  # one in 4,096 has three digits less than the others
    (r"\b\d{15,20}\b", "ID"),
    (r'("hash" ?: ?|"Hash" : |PORT, |PORT │ )\d{6,10}\b', r"\1HASH"),  # covers the IDs of leases
    (r"remaining\(\d+s\)", "remaining(TIME)"),
    (r'("(?:took|Took)" ?: ?)"[^"]*"', r"\1TIME"),
    (r"took = \S+", "took = TIME"),
    (r'("ttl" ?: ?|"TTL" : |"(?:raft|Raft)\w*" ?: ?|"(?:db|DB)Size\w*" ?: ?)\d+', r"\1N"),
    (r"\d+(\.\d+)? [kM]B", "SIZE"),
    (r"\b\d+(\.\d+)?(ms|µs)", "TIME"),
    (r"((?:true|false), (?:true|false), \d+, )\d+, \d+", r"\1N, N"),  # etcd logs more if a lease ended by itself
    (r"\b\d+%", "N%"),
    (r"─+|(?<=│) +| +(?=│)", " "),  # columns of a table are as wide as what was masked
)


@dataclass(frozen=True, slots=True)
class CommandLine:
    """One command line of a file."""

    where: str
    text: str
    stdin: tuple[str, ...] = ()
    reason: str = ""  # why the output may differ
    pause: Pause | None = None


@dataclass(slots=True)
class ProgramSide:
    """One program with one server."""

    program: Program
    server: ServerProcess
    directory: Path
    variables: dict[str, str] = field(default_factory=dict)

    def clear(self) -> int:
        """Delete all keys and leases, and return the revision."""
        client = GrpcioClient(self.server)
        try:
            leases = client.call(pb.LeaseLeasesRequest()).message
            assert isinstance(leases, pb.LeaseLeasesResponse)
            for lease in leases.leases:
                client.call(pb.LeaseRevokeRequest(ID=lease.ID))
            deleted = client.call(pb.DeleteRangeRequest(key=b"\0", range_end=b"\0")).message
            assert isinstance(deleted, pb.DeleteRangeResponse)
            self.variables["MEMBER"] = f"{deleted.header.member_id:x}"
            self.variables["ENDPOINT"] = self.server.endpoint
            return deleted.header.revision
        finally:
            client.close()

    def advance_to(self, revision: int) -> None:
        """Write until the store has this revision, which must be at least two ahead, and delete the keys."""
        client = GrpcioClient(self.server)
        try:
            reply: object = None
            while not isinstance(reply, pb.PutResponse) or reply.header.revision + 1 < revision:
                reply = client.call(pb.PutRequest(key=b"advance")).message
            client.call(pb.DeleteRangeRequest(key=b"advance"))
        finally:
            client.close()
        self.variables["REV"] = str(revision)

    def run(self, line: CommandLine) -> Ended:
        """Run one command line."""
        environment = environment_for(self.server)
        del environment["ETCDCTL_COMMAND_TIMEOUT"]  # etcdctl refuses to have both, and most commands ignore this one
        ended = run(
            self.program,
            (_PATIENCE, *shlex.split(self._filled_in(line.text))),
            environment,
            self.directory,
            "".join(f"{self._filled_in(each)}\n" for each in line.stdin).encode(),
            line.pause,
        )
        for name, pattern in _REMEMBERED.items():
            if found := pattern.search(ended.stdout):
                self.variables[name] = found[1].decode()
        return Ended(ended.status, _masked(ended.stdout), _masked(ended.stderr))

    def _filled_in(self, text: str) -> str:
        def value(match: re.Match[str]) -> str:
            name, more = match.groups()
            if name not in self.variables:
                return match[0]
            return str(int(self.variables[name]) + int(more)) if more else self.variables[name]

        return _VARIABLE.sub(value, text)


def parse(path: Path) -> list[CommandLine]:
    """Read a file of command lines.

    Raises:
        ValueError: it begins with a line that belongs to none.
    """
    lines: list[CommandLine] = []
    for number, text in enumerate(path.read_text().splitlines(), 1):
        mark, _, rest = text.partition(" ")
        if not text or text.startswith("#"):
            continue
        if mark not in ("<", "~", "^C", "^D"):
            lines.append(CommandLine(f"{path.name}:{number}", text))
            continue
        if not lines:
            raise ValueError(f"{path}:{number}: this line belongs to a command line above it")
        last = lines.pop()
        if mark == "<":
            last = replace(last, stdin=(*last.stdin, rest))
        elif mark == "~":
            last = replace(last, reason=rest)
        else:
            last = replace(last, pause=Pause(int(rest), mark == "^C"))
        lines.append(last)
    return lines


def difference(line: CommandLine, expected: Ended, found: Ended) -> str | None:
    """Describe the difference between two runs, or return None if there is none or it is intended."""
    if line.reason:
        if found.status == expected.status or line.reason.startswith("status"):
            return None
    elif found == expected:
        return None
    return "\n".join((f"{line.where}: {line.text}", *_described("expected", expected), *_described("found", found)))


def _described(title: str, ended: Ended) -> Iterable[str]:
    yield f"  {title} (status {ended.status})"
    for mark, output in (("  |", ended.stdout), (" !|", ended.stderr)):
        for each in output.decode(errors="backslashreplace").splitlines():
            yield f"  {mark} {each}"


def _masked(output: bytes) -> bytes:
    text = output.decode(errors="surrogateescape")
    for pattern, replacement in _MASKS:
        text = re.sub(pattern, replacement, text)
    return text.encode(errors="surrogateescape")
