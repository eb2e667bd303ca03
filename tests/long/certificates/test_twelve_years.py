"""Nobody looks after a cluster's certificates for twelve years."""

import subprocess
from datetime import timedelta
from pathlib import Path

from tests.long.certificates.managedcase import ManagedCase, certificates_in, files_in
from tests.support.clients.etcdctl import etcdctl_path
from tests.support.programs import require
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S
from twistedkv.app.pki.files.signing import is_due

_STEP_DAYS = 113  # A step is shorter than the third of a year in which a certificate is due for renewal.
_STEPS = 39
_SLEEP = 3  # The number of steps between two uses of the sleeping client, and between two runs of the timer.


class TwelveYearsTests(ManagedCase):
    def test_no_write_fails(self) -> None:
        """All certificates and the CA are renewed, also for a member and a client that sleep meanwhile."""
        self.fake_the_clock()
        first, _, third = self.found()
        (authority,) = certificates_in(first.pki / "ca.crt")
        sleeper, timer, writer = self.login("sleeper"), self.login("timer"), self.start_writer()
        due = next(step for step in range(_STEPS) if is_due(authority, self.now + timedelta(step * _STEP_DAYS - 1)))
        for step in range(1, _STEPS + 1):
            is_off = 2 <= step < 7 or due - 2 <= step < due + 3
            if is_off:
                third.stop()
            self.set_day(step * _STEP_DAYS)
            if not is_off and not third.running:
                self.assertLess(certificates_in(third.pki / "peer.crt")[0].not_valid_after_utc, self.now)
                third.start()
            self.wait_until_valid(_STEP_DAYS, [writer])
            if step == due:
                until("there is a new CA", lambda: len(certificates_in(writer / "ca.crt")) == 2)
            if step % _SLEEP == 0:
                self.tkv("--profile=sleeper", "put", "sleeper", "awake")
                self.ask(timer, "certs", "renew")
            self._use_other_programs(timer)
            self.check_writes()
        self.wait_until_dropped(authority, [writer, sleeper, timer])
        for member in self.members:
            self.assertNotIn("Traceback", member.log_since())

    def _use_other_programs(self, files: Path) -> None:
        """Go does not see the false clock, so curl checks each member's certificate in place of etcdctl."""
        running = [each.endpoint for each in self.members if each.running]
        etcdctl = [etcdctl_path(), f"--endpoints={running[-1]}", "--insecure-skip-tls-verify", "--dial-timeout=30s"]
        curl = [require("curl", package="curl"), "-sS", *(part for each in files_in(files) for part in each.split("="))]
        for command, variables in (
            ([*etcdctl, "--command-timeout=30s", *files_in(files), "put", "etcdctl", "value"], {}),
            ([*curl, "--fail-early", "--fail", *(f"{each}/version" for each in running)], self.variables),
        ):
            done = subprocess.run(command, env=variables, capture_output=True, timeout=HANG_S, check=False)
            self.assertEqual(done.returncode, 0, f"{self.now:%F}: {done.stderr!r}")
