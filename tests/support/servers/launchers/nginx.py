"""nginx as a reverse proxy, with one port for each configuration."""

import os
import shutil
import socket
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from tests.support.programs import require
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, free_ports

_CONFIGURATION: Final = """
daemon off;
master_process off;
{user}
pid nginx.pid;
events {{}}
http {{
    access_log off;
    proxy_read_timeout 1h;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    proxy_cache_path cache keys_zone=cache:1m;
    {servers}
}}
"""


class Nginx:
    """One process.

    Args:
        servers: the directives of each server, by a name. They can use the zone ``cache``.
    """

    def __init__(self, directory: Path, servers: Mapping[str, str]) -> None:
        self.ports = dict(zip(servers, free_ports(len(servers)), strict=True))
        self._directory = directory
        self._servers = servers
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start it, and wait until it listens."""
        program = shutil.which("nginx", path="/usr/sbin") or require("nginx", package="nginx-light")
        blocks = [f"server {{ listen 127.0.0.1:{self.ports[name]}; {text} }}" for name, text in self._servers.items()]
        user = "user root;" if os.getuid() == 0 else ""  # otherwise it gives its directories to nobody
        self._directory.mkdir()
        (self._directory / "nginx.conf").write_text(_CONFIGURATION.format(user=user, servers="\n".join(blocks)))
        command = [program, "-p", self._directory, "-c", "nginx.conf", "-e", "error.log"]
        self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL)
        until("nginx listens", self._listens)

    def stop(self) -> None:
        """Kill it."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def _listens(self) -> bool:
        if self._process is None or self._process.poll() is not None:
            raise AssertionError(f"nginx has ended: {(self._directory / 'error.log').read_text()}")
        for port in self.ports.values():
            socket.create_connection(("127.0.0.1", port), HANG_S).close()
        return True
