"""Managed certificates together with earlier releases, with etcd, and with snapshots."""

import shutil
import subprocess
from pathlib import Path

from tests.long.certificates.managedcase import ManagedCase, Member
from tests.support.etcd import REFERENCE, V3_7, etcd_binary
from tests.support.released.program import EarlierProcess
from tests.support.servers.launchers.cluster import start_together, until
from tests.support.servers.launchers.processes import HANG_S, EtcdProcess, TLSFiles


class EarlierMember(Member, EarlierProcess):
    """A member that runs an earlier release until it is upgraded."""


class EtcdCase(ManagedCase):
    def etcd_with(self, pki: Path, version: str = REFERENCE) -> EtcdProcess:
        """Create a member of etcd with certificates from ``certs create``, without starting it."""
        files = TLSFiles(*(pki / name for name in ("ca.crt", "peer.crt", "peer.key", "client.crt", "client.key")))
        etcd = EtcdProcess(self.directory / "etcd", files, name="etcd", peer_tls=files)
        etcd.version = version
        self.addCleanup(etcd.kill9)
        return etcd

    def create(self, name: str, authority: Path) -> Path:
        """Make a member's certificates by hand."""
        self.tkv("certs", "create", name, f"--ca={authority}", "--host=127.0.0.1")
        return self.path(name)


class AdoptionTests(EtcdCase):
    def setUp(self) -> None:
        super().setUp()
        self.tkv("certs", "create", "ca")
        self.authority = self.path("ca")

    def _set_up_by_hand(self, names: str, kind: type[Member], *others: EtcdProcess) -> None:
        everyone = [*(self.make(name, kind=kind) for name in names), *others]
        together = ",".join(f"{each.name}={each.peer_url}" for each in everyone)
        for member in self.members:
            member.data.mkdir(0o700, parents=True)
            shutil.copytree(self.create(member.name, self.authority), member.pki)
            member.options = (f"--initial-cluster={together}",)
        for other in others:
            other.initial_cluster = together
        start_together(everyone)

    def _adopt(self, status: int = 0) -> str:
        endpoint = f"--endpoints={self.members[0].endpoint}"
        files = ("--cacert=ca/ca.crt", "--cert=ca/client.crt", "--key=ca/client.key")
        return self.run_command("certs", "adopt", "ca", endpoint, *files, status=status).stderr

    def test_during_an_upgrade(self) -> None:
        """The command works in the middle of an upgrade, and the cluster then outlives its first certificates."""
        self._set_up_by_hand("abc", EarlierMember)
        self.ask(self.authority, "put", "key", "from the earlier release")
        self.fake_the_clock()
        first, *others = (each for each in self.members if isinstance(each, EarlierMember))
        first.upgrade()
        self._adopt()
        until("all have the key", lambda: all((each.pki / "ca.key").exists() for each in self.members))
        for member in others:
            member.upgrade()
        self.set_day(300)
        self.ask(self.authority, "certs", "renew")
        self.set_day(400)
        self.wait_until_valid(100)
        for member in self.members:
            member.kill9()
        start_together(self.members)
        self.assertIn("from the earlier release", self.ask(self.authority, "get", "key"))

    def test_with_etcd(self) -> None:
        """The command names the member of etcd, and no member gets the key."""
        self._set_up_by_hand("ab", Member, self.etcd_with(self.create("etcd", self.authority)))
        self.assertRegex(self._adopt(status=1), "member etcd .*runs etcd")
        self.assertFalse(any((each.pki / "ca.key").exists() for each in self.members))


class ManagedClusterTests(EtcdCase):
    def setUp(self) -> None:
        super().setUp()
        (self.first,) = self.found("a")
        self.shop, self.thief = self.login("shop"), self.login("thief")
        self.admin("certs", "revoke", "thief")
        self.admin("put", "key", "saved")
        self.admin("snapshot", "save", "backup.db")

    def _restore(self, pki: Path | None) -> None:
        self.first.stop()
        self.members.clear()
        member = self.make("restored")
        self.tkv("snapshot", "restore", "backup.db", *self._restore_options(member.name, member.peer_url))
        if pki:
            shutil.copytree(pki, member.pki, ignore=shutil.ignore_patterns("revoked*"))
        member.start()
        self.assertIn("saved", self.admin("get", "key"))

    def _restore_options(self, name: str, url: str) -> list[str]:
        return [
            *(f"--name={name}", f"--data-dir={self.directory / name / 'data'}"),
            *(f"--initial-advertise-peer-urls={url}", f"--initial-cluster={name}={url}"),
        ]

    def test_restore_with_the_old_certificates(self) -> None:
        """Clients keep their certificates, the snapshot has the revocations, and the CA can be replaced."""
        self._restore(self.first.pki)
        self.ask(self.shop, "get", "key")
        self.check_refused(self.thief, "revoked")
        self.admin("certs", "revoke", "shop")
        self.admin("certs", "rotate-ca", "--timeout=20s")

    def test_restore_with_a_new_authority(self) -> None:
        """The new CA invites clients, and its replacement does not wait for those of the lost CA."""
        self._restore(None)
        self.check_refused(self.shop, "unknown authority")
        self.ask(self.login("new"), "get", "key")
        self.admin("certs", "revoke", "new")
        self.assertNotIn("valid", " ".join(self.states("shop") + self.states("a")))
        self.admin("certs", "rotate-ca", "--timeout=10s")

    def test_restore_without_the_next_key(self) -> None:
        """The snapshot is from the middle of a replacement, and the files from before it. --force ends that."""
        kept = shutil.copytree(self.first.pki, self.path("kept"))
        self.assertIn("Step 2", self.admin("certs", "rotate-ca", "--timeout=3s", status=1))
        self.admin("snapshot", "save", "backup.db")
        self._restore(kept)
        self.ask(self.shop, "get", "key")
        self.admin("certs", "rotate-ca", "--force", "--timeout=20s")
        self.ask(self.login("new"), "get", "key")

    def test_restore_by_etcd(self) -> None:
        """etcd ignores the register in a snapshot."""
        for version in (REFERENCE, V3_7):
            etcd = self.etcd_with(self.create(version, self.first.pki), version)
            restore = [etcd_binary("etcdutl", version), "snapshot", "restore", self.path("backup.db")]
            options = self._restore_options(etcd.name, etcd.peer_url)
            subprocess.run([*restore, *options], check=True, capture_output=True, timeout=HANG_S)
            etcd.start()
            self.assertIn("saved", self.admin(f"--endpoints={etcd.endpoint}", "get", "key"))
            etcd.kill9()
            shutil.rmtree(etcd.directory)

    def test_etcd_joins(self) -> None:
        """etcd applies the register's entries without harm, and the commands say that it does not follow them."""
        etcd = self.etcd_with(self.create("etcd", self.first.pki))
        self.admin("member", "add", etcd.name, f"--peer-urls={etcd.peer_url}")
        etcd.initial_cluster = ",".join(f"{each.name}={each.peer_url}" for each in (self.first, etcd))
        etcd.cluster_state = "existing"
        etcd.start()
        self.assertIn("member etcd", self.admin("certs", "revoke", "shop", status=1))
        self.assertIn("member etcd", self.admin("certs", "revoke", "shop", "--no-require-all"))
        self.assertIn("member etcd", self.admin("certs", "rotate-ca", status=1))
        self.assertIn("member etcd", self.admin("user", "invite", "new", status=1))
        self.assertIn("saved", self.admin(f"--endpoints={etcd.endpoint}", "get", "key"))
