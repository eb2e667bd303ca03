"""The base class of tests that start servers."""

import os
import tempfile
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clients.v3 import GrpcioClient
from tests.support.servers.launchers import production
from tests.support.servers.launchers.cluster import ClusterOfProcesses, Make, start_together
from tests.support.servers.launchers.processes import ServerProcess, TLSFiles, TwistedkvProcess


class ServerCase(SynchronousTestCase):
    """Starts servers and connects clients, and stops them at the end of the test, which also removes
    :attr:`directory`.

    A test that needs the reactor as well has both bases: ``class FooTests(ServerCase, TestCase)``.
    """

    directory: Path
    prefix = "twistedkv-"  # of the directory's name
    longest_s = 1800.0  # in the long tiers; see tests/support/timeouts.py
    not_preset: Collection[
        str
    ] = ()  # features that these tests control; see tests/support/servers/launchers/production.py

    def setUp(self) -> None:
        """Create the directory, and start members from imported processes."""
        self.patch(TwistedkvProcess, "is_warm", True)
        self.leave_out(*self.not_preset)
        for name, value in production.command_variables().items():
            os.environ[name] = value
            self.addCleanup(os.environ.pop, name, None)
        scratch = tempfile.TemporaryDirectory(prefix=self.prefix)
        self.addCleanup(scratch.cleanup)
        self.directory = Path(scratch.name)

    def leave_out(self, *features: str) -> None:
        """Start the members of this test without these production features."""
        self.patch(production, "features", production.features.difference(features))

    def start(
        self, *kinds: type[ServerProcess], options: Sequence[str] = (), plaintext: bool = False
    ) -> list[ServerProcess]:
        """Start independent servers, by default with mutual TLS for clients."""
        tls = None if plaintext else TLSFiles.make(self.directory / "tls")
        directory = Path(tempfile.mkdtemp(dir=self.directory))
        servers = [kind(directory / str(number), tls, options) for number, kind in enumerate(kinds)]
        for server in servers:
            self.addCleanup(server.kill9)  # etcd would wait seven seconds for open streams
        start_together(servers)
        return servers

    def cluster_of(self, *kinds: Make, options: Sequence[str] = (), **settings: Any) -> ClusterOfProcesses:
        """Create a cluster without starting it; ``settings`` are those of :class:`ClusterOfProcesses`."""
        cluster = ClusterOfProcesses(Path(tempfile.mkdtemp(dir=self.directory)), kinds, options, **settings)
        self.addCleanup(cluster.kill_all)
        return cluster

    def client(self, server: ServerProcess) -> GrpcioClient:
        """Open a separate connection."""
        client = GrpcioClient(server)
        self.addCleanup(client.close)
        return client
