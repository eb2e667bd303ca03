"""Runs the command ``twistedkv`` with any command line and environment."""

import re
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.support.etcd import REFERENCE, etcd_binary
from tests.support.servers.launchers.processes import TLSFiles, TwistedkvProcess, free_ports
from twistedkv.app.main import run as run_member


class CommandProcess(TwistedkvProcess):
    """The command ``twistedkv``, as a service manager starts it.

    In arguments and variables, ``@C``, ``@P`` and ``@M`` stand for ports for clients, peers and metrics, ``@D`` for the
    data directory, and ``@K`` for the directory of certificates.

    It starts warm; set :attr:`is_warm` to False where the process itself is tested, or its command line is read.

    Args:
        arguments: the whole command line.
        variables: in addition to the environment.
        tls: whether clients need TLS. The certificates are there in any case.
    """

    is_warm = True
    program = staticmethod(run_member)
    ready_text = "the member has started"  # in the log

    def __init__(
        self,
        directory: Path,
        arguments: Sequence[str],
        variables: Mapping[str, str] | None = None,
        *,
        tls: bool = False,
    ) -> None:
        keys = directory.absolute() / "keys"
        self.certificates = TLSFiles.make(keys)
        super().__init__(directory.absolute(), self.certificates if tls else None)
        self.working_directory = self.directory
        (self.metrics_port,) = free_ports(1)
        self._places = {
            "@C": str(self.port),
            "@P": str(self.peer_port),
            "@M": str(self.metrics_port),
            "@D": str(self.directory / "data"),
            "@K": str(keys),
        }
        self._options = [self.fill_in(each) for each in arguments]
        self._variables = {name: self.fill_in(text) for name, text in (variables or {}).items()}
        self._earlier_log_bytes = 0

    def fill_in(self, text: str) -> str:
        """Replace the placeholders in ``text``."""
        return re.sub("@[CPMDK]", lambda place: self._places[place[0]], text)

    def warnings(self) -> list[str]:
        """Return the warnings that it has logged since its last start."""
        return re.findall(r"#warn\] (.*)", self.log_since(self._earlier_log_bytes))

    def spawn(self) -> None:
        self._earlier_log_bytes = self.log_bytes if self.log_path.exists() else 0
        super().spawn()

    def _command(self) -> list[str]:
        return [sys.executable, "-m", "twistedkv.app.main", *self._arguments()]

    def _arguments(self) -> list[str]:
        """The command line, including the members if the test has set :attr:`initial_cluster`."""
        return [*self._options, *([f"--initial-cluster={self.initial_cluster}"] if self.initial_cluster else [])]

    def _environment(self) -> dict[str, str]:
        return {**super()._environment(), **self._variables}

    def _healthy(self) -> bool:
        return self.ready_text in self.log_since(self._earlier_log_bytes)


class EtcdCommandProcess(CommandProcess):
    """The command ``etcd``, with the same placeholders."""

    label = "etcd"
    is_warm = False
    ready_text = "ready to serve client requests"
    version = REFERENCE

    def _command(self) -> list[str]:
        return [str(etcd_binary(version=self.version)), *self._arguments()]
