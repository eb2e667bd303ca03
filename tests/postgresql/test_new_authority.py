"""A member with a standby replaces its CA and revokes certificates."""

import shutil

from tests.long.certificates.managedcase import ManagedCase, Member, certificates_in
from tests.support.servers.cases.standby import StandbyProcess, standby_options
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import Server
from tests.support.servers.launchers.processes import TLSFiles


class _Process(Member, StandbyProcess):
    """A process with the default certificates that serves or waits."""


class NewAuthorityTests(ManagedCase):
    def setUp(self) -> None:
        super().setUp()
        self.database = Server()
        self.addCleanup(self.database.remove)
        self.active = self._process("one")
        self.active.start()
        (self.old,) = certificates_in(self.active.pki / "ca.crt")
        self.only_old = shutil.copy(self.active.pki / "ca.crt", self.directory / "old.crt")
        self.shop, self.other = self.login("shop"), self.login("other")
        self.standby = self._process("two")
        self.members.remove(self.standby)
        self.standby.spawn()
        until("the standby waits", lambda: "another process serves" in self.standby.log_since())

    def _process(self, directory: str) -> _Process:
        process = self.make(directory, *standby_options(self.database), kind=_Process)
        assert isinstance(process, _Process)
        process.name = "member"
        return process

    def _take_over(self, process: _Process) -> None:
        self.active.kill9()
        process.wait_until_ready()
        self.active, self.members = process, [process]

    def test_after_the_replacement(self) -> None:
        """A standby that has waited all the time, and a process without files, have the new CA and the revocations."""
        self.admin("certs", "revoke", "other")
        self.admin("certs", "rotate-ca", "--timeout=2s", status=1)
        self.ask(self.shop, "certs", "renew")
        self.admin("certs", "rotate-ca")
        late = self.login("late")
        self.admin("certs", "revoke", "late")
        self.wait_until_dropped(self.old)
        for process in (self.standby, self._process("empty")):
            if not process.running:
                process.spawn()
            self._take_over(process)
            self.assertNotIn(self.old, certificates_in(process.pki / "ca.crt"))
            self.ask(self.shop, "put", "key", "value")
            self.ask(self.shop, f"--cacert={self.only_old}", "put", "key", "value")
            self.check_refused(late, "revoked")

    def test_during_the_replacement(self) -> None:
        """The standby serves clients of both CAs, and finishes the replacement."""
        self.admin("certs", "rotate-ca", "--timeout=2s", status=1)
        self.ask(self.shop, "certs", "renew")
        self._take_over(self.standby)
        self.ask(self.shop, "put", "key", "value")
        self.ask(self.other, "certs", "renew")
        self.admin("certs", "rotate-ca")
        self.wait_until_dropped(self.old)
        self.ask(self.shop, "put", "key", "value")

    def test_waiting_standby(self) -> None:
        """A client of the new CA can still ask a standby for its health, as a probe does."""
        self.admin("certs", "rotate-ca", "--force")
        self.wait_until_dropped(self.old)
        until("the standby follows", lambda: self.old not in certificates_in(self.standby.pki / "ca.crt"))
        self.standby.tls = TLSFiles.make(self.active.pki)
        self.standby.wait_until_waiting()
