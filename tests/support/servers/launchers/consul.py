"""The real Consul and Traefik on loopback.

``python -m tests.support.servers.launchers.consul`` installs both from conda-forge outside the checkout, and also
Prometheus, because Debian's lacks ``consul_sd_configs``. The tests compare answers with this release of Consul
field by field.
"""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from typing import Final
from urllib.parse import urlsplit
from urllib.request import urlopen

from tests.support.install.cache import build_once, cached
from tests.support.install.conda import install
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, free_ports

_PACKAGES: Final = ("consul=1.7.3", "traefik=3.7.1", "prometheus=2.34.0")
_INSTALLED: Final = cached("-".join(_PACKAGES).replace("=", "-"))


def program(name: str) -> str:
    """Return the path of ``consul``, ``traefik`` or ``prometheus``."""
    path = shutil.which(name, path=_INSTALLED / "bin")
    if path is None:
        raise FileNotFoundError(f"this test needs {name} from conda-forge: install micromamba and run `make consul`")
    return path


def _start(case: ServerCase, name: str, arguments: Sequence[str], url: str, expected: bytes) -> None:
    """Start a program, and wait until the answer at its ``url`` contains ``expected``."""
    log = case.directory / f"{name}-{urlsplit(url).port}.log"
    environment = {"PATH": os.defpath, "HOME": str(case.directory)}  # without the user's settings for the program
    with log.open("wb") as output:
        command = [program(name), *arguments]
        process = subprocess.Popen(
            command, cwd=case.directory, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output
        )
    case.addCleanup(process.wait)
    case.addCleanup(process.kill)

    def is_ready() -> bool:
        case.assertIsNone(process.poll(), log.read_text()[-3000:])
        with urlopen(url, timeout=HANG_S) as response:
            return expected in response.read()

    until(f"{name} is ready", is_ready)


def consul_settings(node: str, http: int, serf: int, server: int) -> dict[str, object]:
    """The configuration of a Consul that listens only on these ports of loopback."""
    return {
        "node_name": node,
        "bind_addr": "127.0.0.1",
        "client_addr": "127.0.0.1",
        "ports": {"http": http, "serf_lan": serf, "server": server, "serf_wan": -1, "dns": -1, "grpc": -1},
        "disable_update_check": True,
        "check_update_interval": "0s",  # or the output of a check reaches the catalog minutes later
        "performance": {"raft_multiplier": 10},
    }


def start_consul(case: ServerCase, node: str) -> int:
    """Start a Consul of one node, and return the port of its HTTP API."""
    http, serf, server = free_ports(3)
    (case.directory / "consul.json").write_text(json.dumps(consul_settings(node, http, serf, server)))
    arguments = ["agent", "-dev", "-config-file=consul.json"]
    _start(case, "consul", arguments, f"http://127.0.0.1:{http}/v1/catalog/services", b"consul")
    return http


def join_consul(case: ServerCase, node: str, address: str) -> int:
    """Add a client agent to the Consul of :func:`start_consul`, and return the port of its HTTP API."""
    seed = json.loads((case.directory / "consul.json").read_text())["ports"]["serf_lan"]
    http, serf, server = free_ports(3)
    own = {"bind_addr": address, "data_dir": f"consul-{node}", "retry_join": [f"127.0.0.1:{seed}"]}
    (case.directory / f"{node}.json").write_text(json.dumps(consul_settings(node, http, serf, server) | own))
    arguments = ["agent", f"-config-file={node}.json"]
    _start(case, "consul", arguments, f"http://127.0.0.1:{http}/v1/catalog/node/{node}", b"lan_ipv4")
    return http


def start_traefik(case: ServerCase, *options: str) -> int:
    """Start Traefik, and return the port of its API."""
    port, web = free_ports(2)
    arguments = [
        "--global.checkNewVersion=false",
        "--global.sendAnonymousUsage=false",
        f"--entryPoints.traefik.address=127.0.0.1:{port}",
        f"--entryPoints.web.address=127.0.0.1:{web}",
        "--api.insecure=true",
        "--providers.providersThrottleDuration=100ms",
        *options,
    ]
    _start(case, "traefik", arguments, f"http://127.0.0.1:{port}/api/rawdata", b"services")
    return port


if __name__ == "__main__":
    try:
        build_once(_INSTALLED, lambda directory: install(directory, *_PACKAGES))
    except (OSError, subprocess.SubprocessError) as error:
        sys.exit(f"cannot install Consul, Traefik and Prometheus: {error}")
