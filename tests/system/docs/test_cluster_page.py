"""The commands in docs/cluster.md work. Each machine is a directory with its own loopback address."""

import shutil

from tests.support.servers.cases.drill import DrillCase, Machine, documented
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S


def commands(heading: str) -> list[str]:
    return [line for block in documented(heading, "cluster.md") for line in block.splitlines()]


class ClusterPageTests(DrillCase):
    def setUp(self) -> None:
        super().setUp()
        self.a, self.b, self.c = self.machines
        self.start, self.invite, *checks = commands("Create a cluster")
        self.serve(self.start, self.a)
        pki = self.a.pki
        self.command_variables = {  # on a real machine, tkv finds these, because there is only one server
            "TWISTEDKVCTL_ENDPOINTS": f"https://{self.a.address}:2379",
            "TWISTEDKVCTL_CACERT": f"{pki}/ca.crt",
            "TWISTEDKVCTL_CERT": f"{pki}/client.crt",
            "TWISTEDKVCTL_KEY": f"{pki}/client.key",
        }
        for machine in self.b, self.c:
            self.join(self.shell(self.invite.replace(" b", f" {machine.name}"), self.a), machine)
        for command in checks:
            self.shell(command, self.a)
        self.shell("tkv put greeting hello")

    def join(self, printed: str, machine: Machine) -> None:
        (token,) = (word for word in printed.split() if word.startswith("tkv1"))
        self.serve(f"twistedkv --join {token} --address={machine.address}", machine)

    def lose(self, machine: Machine) -> None:
        machine.kill()
        for directory in machine.directory.glob("*.twistedkv"):
            shutil.rmtree(directory)

    def check_serves(self, machine: Machine) -> None:
        value = self.shell(f"tkv --endpoints=https://{machine.address}:2379 get greeting --print-value-only")
        self.assertEqual(value, "hello\n")

    def names(self) -> list[str]:
        return sorted(line.split(", ")[2] for line in self.shell("tkv member list").splitlines())

    def test_replace_and_remove(self) -> None:
        """A member that has lost its data is replaced, and another one exits when it is removed."""
        self.lose(self.b)
        (replace,) = commands("Replace a failed member")
        replacing = self.spawn(replace, self.a, log="replace")
        output = self.a.directory / "replace"
        until("the command for b is printed", lambda: "tkv1" in output.read_text() or replacing.poll(), HANG_S)
        self.join(output.read_text(), self.b)
        self.assertEqual(replacing.wait(HANG_S), 0, output.read_text())
        self.check_serves(self.b)

        (remove,) = commands("Remove a member")
        until("c is removed", lambda: self.attempt(remove, self.a).returncode == 0, HANG_S)
        self.assertEqual(self.c.process.wait(HANG_S), 0)
        self.assertEqual(self.names(), ["a", "b"])

    def test_quorum_loss_and_replica(self) -> None:
        """The survivor continues alone, and gets a new member and a replica."""
        self.lose(self.b)
        self.lose(self.c)
        status, force = commands("Recover from quorum loss")
        self.assertIn("RAFT INDEX", self.attempt(status, self.a).stdout)
        for command in force, self.start:
            self.a.process.terminate()
            self.a.process.wait(HANG_S)
            self.serve(command.strip() + " --max-learners=2", self.a)
        self.join(self.shell(self.invite, self.a), self.b)
        self.check_serves(self.b)

        (invite_replica,) = commands("Add read replicas")
        printed = self.shell(invite_replica, self.a).splitlines()[-1]
        self.serve(f"{printed} --address={self.c.address}", self.c)
        self.check_serves(self.c)
        self.assertEqual(self.names(), ["a", "b", "r1@replica"])
