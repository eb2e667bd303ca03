"""Runs etcdctl, and masks what differs between servers in its output."""

import json
import os
import re
import subprocess
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread

from tests.support.etcd import REFERENCE, etcd_binary
from tests.support.programs import require
from tests.support.servers.launchers.processes import HANG_S, ServerFailed, ServerProcess
from twistedkv.pb.rpc_pb2 import RangeResponse


class EtcdctlCommand(NamedTuple):
    """The arguments and the input of one run."""

    arguments: tuple[str, ...]
    stdin: str = ""


class CommandResult(NamedTuple):
    """The result of a command, without values that differ between any two servers."""

    status: int
    stdout: str
    stderr: str


def etcdctl_path(version: str | None = None) -> str:
    """Return the path of a built version of etcdctl, or by default of the one on the PATH (Debian has 3.4)."""
    return require("etcdctl", package="etcd-client") if version is None else str(etcd_binary("etcdctl", version))


def run(server: ServerProcess, command: EtcdctlCommand, version: str | None = None) -> CommandResult:
    """Run a command against a server; for ``version`` see :func:`etcdctl_path`."""
    done = subprocess.run(
        [etcdctl_path(version), *command.arguments],
        input=command.stdin.encode(),
        env=environment_for(server),
        capture_output=True,
        timeout=HANG_S,
        check=False,
    )
    stdout = masked_range(done.stdout) if "protobuf" in command.arguments else masked(done.stdout)
    return CommandResult(done.returncode, stdout, masked(done.stderr))


def run_built(server: ServerProcess, command: EtcdctlCommand) -> CommandResult:
    """Run a command with the etcdctl of the release that comparisons use."""
    return run(server, command, REFERENCE)


def masked_range(output: bytes) -> str:
    """The encoded response to a range, without values that differ between any two servers."""
    answer = RangeResponse.FromString(output)
    header = answer.header
    header.cluster_id = header.member_id = header.raft_term = 1
    return repr(answer.SerializeToString())


def answer_later(server: ServerProcess, *arguments: str) -> Deferred[Any]:
    """Run etcdctl 3.5 in a thread, and return its output, parsed if it is JSON. A failure is a ServerFailed."""

    def ask() -> Any:
        command = [etcdctl_path(REFERENCE), *arguments]
        done = subprocess.run(
            command, env=environment_for(server), capture_output=True, text=True, check=False, timeout=HANG_S
        )
        if done.returncode:
            raise ServerFailed(done.stderr)
        return json.loads(done.stdout) if done.stdout.startswith("{") else done.stdout

    return deferToThread(ask)


def environment_for(server: ServerProcess | None) -> dict[str, str]:
    """The environment variables for using a server, or none."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCD")}
    environment |= {
        "ETCDCTL_API": "3",
        "ETCDCTL_DIAL_TIMEOUT": "60s",
        "ETCDCTL_COMMAND_TIMEOUT": "60s",
    }
    if server is not None:
        environment["ETCDCTL_ENDPOINTS"] = server.endpoint
    if server is not None and server.tls:
        files = {"CACERT": server.tls.ca, "CERT": server.tls.client_cert, "KEY": server.tls.client_key}
        environment |= {f"ETCDCTL_{name}": str(path) for name, path in files.items()}
    return environment


_MASKS = (
    (r"127\.0\.0\.1:\d+", "ADDRESS"),
    (r"(?m)^\{\"level\":.*\n", ""),  # the client's own log
    (r"\b\d{15,20}\b", "ID"),
    (r"\b(0x)?[0-9a-f]{10,16}\b", "ID"),  # ids are dice: one in 4,096 has fewer than 14 digits
    (r"took = \S+", "took = TIME"),
    (r'("took":)"[^"]*"', r"\1TIME"),
    (r'("(?:raft_term|raftTerm|raftIndex|raftAppliedIndex|dbSize|dbSizeInUse)":)\d+', r"\1N"),
    (r'("(?:RaftTerm|RaftIndex|RaftAppliedIndex|DBSize|DBSizeInUse|Took)" : )\S+', r"\1N"),
    (r"\b3\.[5-7]\.\d+", "3.x"),
    (r"\d+(\.\d+)? [kM]B", "SIZE"),
    (r"(?m)(SIZE, true, false), \d+, \d+, \d+,", r"\1, N, N, N,"),
    (r"(SIZE +\| +true +\| +false +\|) +\d+ +\| +\d+ +\| +\d+ +\|", r"\1 N | N | N |"),
    (r"\d+(\.\d+)?(ms|µs|s)\b", "TIME"),
    (r" +", " "),  # columns are as wide as what they hold
    (r"-{2,}", "--"),
)


def masked(output: bytes) -> str:
    """The output without ids, addresses, times, sizes, terms and indexes."""
    text = output.decode(errors="backslashreplace")
    for pattern, replacement in _MASKS:
        text = re.sub(pattern, replacement, text)
    return text
