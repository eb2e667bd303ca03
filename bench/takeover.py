"""Replaces three stopped members of etcd that have a million keys by members of twistedkv.

Run by ``make takeover`` or ``python -m bench.takeover``. It fails if that takes more than a minute, or
if a key has a wrong value.
"""

import sys
import tempfile
import time
from pathlib import Path

from tests.support.load.manykeys import check_keys, load_keys
from tests.support.servers.launchers.cluster import ClusterOfProcesses, successor_of
from tests.support.servers.launchers.processes import EtcdProcess

KEYS = 1_000_000
MAX_S = 60.0


def _say(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def main() -> int:
    """Run the test; the exit status is 1 if it takes too long."""
    with tempfile.TemporaryDirectory() as scratch:
        cluster = ClusterOfProcesses(Path(scratch), [EtcdProcess] * 3)
        try:
            cluster.start()
            load_keys(cluster.leader(), KEYS)
            _say(f"{KEYS:,} keys are written")
            for member in cluster.members:
                member.stop()
            cluster.members = [successor_of(member) for member in cluster.members]
            began_s = time.monotonic()
            cluster.start()
            taken_s = time.monotonic() - began_s
            _say(f"taken over in {taken_s:.1f} s")
            for member in cluster.members:
                check_keys(member, KEYS)
        finally:
            cluster.kill_all()
    return int(taken_s > MAX_S)


if __name__ == "__main__":
    sys.exit(main())
