"""Two processes of one member: one serves, and the other one waits."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from tests.support.clients.v3 import http_get
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import Server
from tests.support.servers.launchers.processes import TLSFiles, TwistedkvProcess


class StandbyProcess(TwistedkvProcess):
    """A process that was started with ``--standby``, and either serves or waits."""

    def get(self, path: str) -> tuple[int, bytes]:
        """Status and body of the response to a request.

        Raises:
            OSError: it does not listen.
        """
        return http_get(self, path)

    def wait_until_waiting(self) -> None:
        """Wait until it listens and says that it does not serve."""
        until("the standby waits", lambda: b"standby: another process" in self.get("/health")[1])


def standby_options(database: Server) -> tuple[str, ...]:
    """The options of each process of a member that has everything in this database."""
    return "--storage", database.storage, "--log-in-storage", "--standby"


class StandbyPair:
    """A member in a database server of its own, and two processes for it on different ports.

    Args:
        directory: for the processes. Each has a data directory of its own there.
        options: of both.
        new_server: starts the database server.
    """

    def __init__(self, directory: Path, options: Sequence[str] = (), new_server: Callable[[], Any] = Server) -> None:
        self.database = new_server()
        tls = TLSFiles.make(directory / "tls")
        options = (*options, *standby_options(self.database))
        self.active, self.standby = (StandbyProcess(directory / name, tls, options) for name in ("one", "two"))

    def start(self) -> None:
        """Start both, and wait until one serves and the other one waits."""
        self.active.start()
        self.standby.spawn()
        self.standby.wait_until_waiting()

    def swap(self) -> None:
        """Wait until the standby serves. Afterwards it is the active one."""
        self.standby.wait_until_ready()
        self.active, self.standby = self.standby, self.active

    def stop(self) -> None:
        """Kill both processes and remove the database."""
        for each in (self.active, self.standby):
            each.kill9()
        self.database.remove()
