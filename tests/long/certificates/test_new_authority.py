"""``tkv certs rotate-ca`` on three members."""

from tests.long.certificates.managedcase import ManagedCase, certificates_in
from tests.support.servers.launchers.cluster import start_together, until

_ROTATE = ("certs", "rotate-ca")


class NewAuthorityTests(ManagedCase):
    def setUp(self) -> None:
        super().setUp()
        self.first, _, self.third = self.found()
        (self.old,) = certificates_in(self.first.pki / "ca.crt")

    def test_waits_for_all(self) -> None:
        """A stopped member and a sleeping client are named, and keep the old CA until they are back. No write fails."""
        sleeper, writer = self.login("sleeper"), self.start_writer()
        self.third.stop()
        waiting = self._waiting_for("8s")
        self.assertIn("member c", waiting)
        self.assertIn("sleeper", waiting)
        self.assertNotIn("writer", waiting)
        self.third.start()
        self.ask(sleeper, "certs", "renew")
        self.admin(*_ROTATE)
        self.wait_until_dropped(self.old, [writer])
        self.check_writes()
        self.ask(sleeper, "put", "key", "value")

    def test_force_waits_for_no_member_or_client(self) -> None:
        """--force waits neither for a stopped member nor for an inactive client, which is then shut out.

        An active client keeps working.
        """
        sleeper, _ = self.login("sleeper"), self.start_writer()
        self.third.stop()
        self.admin(*_ROTATE, "--timeout=5s", status=1)
        self.admin(*_ROTATE, "--force")
        self.wait_until_dropped(self.old)
        self.check_writes()
        self.assertEqual(self.states("sleeper"), ["revoked"])
        self.check_refused(sleeper, "rejected the client certificate")

    def test_killed_in_each_stage(self) -> None:
        """The replacement goes on where it was when all members were killed."""
        sleeper = self.login("sleeper")
        self.third.pause()  # it counts as connected for a moment, which holds up the first stage
        self.members.remove(self.third)
        self.assertIn("Step 1", self.admin(*_ROTATE, "--timeout=1ms", status=1))
        self.members.append(self.third)
        self._kill_and_start()
        self.assertIn("Step 2", self.admin(*_ROTATE, "--timeout=3s", status=1))
        self._kill_and_start()
        until("only the client is waited for", lambda: "member" not in self._waiting_for())
        self.third.kill9()  # it holds up the last stage
        self.ask(sleeper, "certs", "renew")
        self.assertIn("Step 3", self.admin(*_ROTATE, "--timeout=8s", status=1))
        self._kill_and_start()
        self.wait_until_dropped(self.old)
        self._kill_and_start()
        self.ask(sleeper, "put", "key", "value")

    def _waiting_for(self, timeout: str = "1ms") -> str:
        said = self.admin(*_ROTATE, f"--timeout={timeout}", status=1)
        return said.partition("still needed by")[2].splitlines()[0]

    def _kill_and_start(self) -> None:
        for member in self.members:
            member.kill9()
        start_together(self.members)
