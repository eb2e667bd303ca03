"""The base class of tests that compare random sequences of watches, leases, locks and elections."""

from tests.support.clients.full import Falsify, FullClient
from tests.support.comparison.differential import HashingProcess
from tests.support.comparison.sequences import Run
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import EtcdProcess, ServerProcess


class SequenceCase(ServerCase):
    def connect(self, server: ServerProcess, falsify: Falsify | None = None) -> FullClient:
        """Open connections to a server, which are closed at the end of the test."""
        client = FullClient(server, falsify)
        self.addCleanup(client.close)
        return client

    def compare(self, reference: type[EtcdProcess], seeds: range, steps: int) -> None:
        """Run a sequence for each seed on new servers, and check that enough events were compared."""
        events = 0
        for seed in seeds:
            servers = self.start(reference, HashingProcess, plaintext=seed % 3 == 0)
            run = Run(*map(self.connect, servers), seed, reference.version)
            if parting := run.run(steps):
                self.fail(str(parting))
            events += run.events
            for server in servers:
                server.kill9()  # etcd would wait seven seconds for its streams
        self.assertGreater(events, steps // 2)
