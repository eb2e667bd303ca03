"""``consul lock`` on several agents."""

import subprocess
from itertools import accumulate

from tests.applications.agent import HOST, AgentCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.consul import program
from tests.support.servers.launchers.processes import HANG_S, free_ports

# It records its start and its end, and runs until it is stopped or the file "go" exists.
_WORK = 'trap "echo -1 >>holders; exit" TERM; echo 1 >>holders; until [ -e go ]; do sleep 0.1; done; echo -1 >>holders'


class LockCommandTests(AgentCase):
    def setUp(self) -> None:
        super().setUp()
        self.relay = self.start_relay()
        self.near, self.far = free_ports(2)
        self.start_agent(self.near, "--consul-kv=locks/", "--node=n1")
        self.start_agent(self.far, "--consul-kv=locks/", "--node=n2", relay=self.relay)
        self.path("holders").touch()

    def lock(self, port: int, limit: int) -> subprocess.Popen[bytes]:
        command = [program("consul"), "lock", f"-http-addr={HOST}:{port}", f"-n={limit}", "locks/job", _WORK]
        return self.launch(self.path("lock.log"), command)

    def holders(self) -> list[int]:
        """The number of commands that were running after each start and end."""
        return list(accumulate(map(int, self.path("holders").read_text().split())))

    def check_cut_off(self, limit: int) -> None:
        cut_off = [self.lock(self.far, limit) for _ in range(limit)]
        until("the first commands run", lambda: len(self.holders()) == limit)
        waiting = [self.lock(self.near, limit) for _ in range(limit + 1)]
        self.relay.freeze()
        until("the next commands run", lambda: len(self.holders()) == 3 * limit, patience_s=120)
        self.path("go").touch()
        self.assertEqual([each.wait(HANG_S) for each in cut_off + waiting], [1] * limit + [0] * (limit + 1))
        self.assertEqual((max(self.holders()), len(self.holders())), (limit, 2 * (2 * limit + 1)))

    def test_lock(self) -> None:
        """A command whose agent is cut off is stopped before the next one starts."""
        self.check_cut_off(1)

    def test_semaphore(self) -> None:
        """The same holds with ``-n``, which has no lock delay."""
        self.check_cut_off(2)
