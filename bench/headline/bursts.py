"""Many calls that start at once, through etcd's Go client, beside a lease that must survive them."""

import json
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bench.headline.clusters import Server, Setup, started_cluster
from tests.applications.programs import etcd_go_program

_LIMIT_S: Final = 60  # for each of the preparation, the burst, and the check of the lease


@dataclass(frozen=True, slots=True)
class BurstResult:
    """The figures of one burst."""

    seconds: float  # until the last call has succeeded or failed
    failed: int
    error: str  # of the last call that failed
    is_lease_lost: bool
    peak_mib: float | None  # resident memory of the member since its start, with mapped files; None if it has died


@dataclass(frozen=True, slots=True)
class Burst:
    """Calls that a follower gets at once."""

    setup: Setup
    kind: str  # one of those in bursts.go
    calls: int
    size_bytes: int = 0  # of a value, or of the history that is replayed
    connections: int = 1

    def run(self, server: Server, seconds: float) -> BurstResult:
        """Send the burst to a new cluster. That takes as long as it needs, whatever ``seconds`` is."""
        program = etcd_go_program(Path(__file__).with_suffix(".go"))
        with started_cluster(self.setup, server) as cluster:
            member, tls = cluster.followers()[0], cluster.tls
            options = (f"-ca={tls.ca}", f"-cert={tls.client_cert}", f"-key={tls.client_key}", f"-limit={_LIMIT_S}s")
            arguments = (self.kind, self.calls, self.size_bytes, self.connections, member.endpoint)
            output = subprocess.check_output([program, *options, *map(str, arguments)], timeout=4 * _LIMIT_S)
            result = BurstResult(**json.loads(output), peak_mib=_peak_mib(member.pid) if member.running else None)
        if result.failed:
            sys.stderr.write(f"{server.name}: {result.failed:,} calls failed, the last with: {result.error}\n")
        return result


def _peak_mib(pid: int) -> float:
    (peak_kib,) = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(peak_kib) / 1024
