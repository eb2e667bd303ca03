"""kine, which gives Kubernetes a part of etcd's API on an SQL database; built once and kept outside the checkout."""

import os
import shutil
import socket
import subprocess
from pathlib import Path
from typing import Final

from tests.support.servers.launchers.processes import ServerProcess, TLSFiles

VERSION: Final = "0.17.8"
_BUILD_TIMEOUT_S: Final = 1800


class KineMissingError(Exception):
    """There is no kine, and it cannot be built."""


def build() -> Path:
    """Return the path of the program. Builds it if it is missing, which takes several minutes.

    Raises:
        KineMissingError: there is no Go, or it cannot build it.
    """
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    directory = cache / "twistedkv" / f"kine-{VERSION}"
    program = directory / "kine"
    if program.exists():
        return program
    if shutil.which("go") is None:
        raise KineMissingError("kine is built with Go, which is not installed")
    try:
        subprocess.run(
            ["go", "install", f"github.com/k3s-io/kine@v{VERSION}"],
            env={**os.environ, "GOBIN": str(directory)},
            stdin=subprocess.DEVNULL,
            timeout=_BUILD_TIMEOUT_S,
            check=True,
        )
    except subprocess.SubprocessError as error:
        raise KineMissingError(f"kine cannot be built: {error}") from error
    return program


class KineProcess(ServerProcess):
    """kine in front of a database.

    Args:
        program: see :func:`build`.
        database: kine's endpoint for an empty database, or for its own.
    """

    label = "kine"

    def __init__(self, directory: Path, tls: TLSFiles | None, program: Path, database: str) -> None:
        super().__init__(directory, tls)
        self._program = program
        self._database = database

    def _healthy(self) -> bool:
        try:  # it listens as soon as it can answer, and only speaks gRPC
            socket.create_connection(("127.0.0.1", self.port)).close()
        except OSError:
            return False
        return True

    def _command(self) -> list[str]:
        command = [str(self._program), "--listen-address", self.address, "--endpoint", self._database]
        command += ["--metrics-bind-address", "0"]
        if self.tls is not None:
            command += ["--server-cert-file", str(self.tls.server_cert), "--server-key-file", str(self.tls.server_key)]
            command += ["--trusted-ca-file", str(self.tls.ca)]
        return command
