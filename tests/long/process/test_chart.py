"""The life of a release of the Helm chart: upgrades, other numbers of members, and restores."""

import base64
import os
import shutil
import subprocess
import tarfile
from collections.abc import Sequence
from datetime import UTC, datetime

from cryptography.x509 import load_pem_x509_certificates

from tests import ROOT
from tests.support.security.pki import ensure_certificates
from tests.support.servers.launchers.chart import CERT_MANAGER, ChartCase, Pod
from tests.support.servers.launchers.cluster import start_together, until
from tests.support.servers.launchers.processes import ServerFailed
from tests.support.servers.launchers.s3 import BACKUP_URL, start_s3
from twistedkv.app.pki.files.directory import CertificateFiles, read_certificate
from twistedkv.protocols.tls.certificates import is_good_for

FIRST_CHART = "27f6853e"
CLAIM = "--set=backup.claim=backups"


class ReleaseTests(ChartCase):
    def assert_greeting(self, pods: Sequence[Pod], value: str) -> None:
        """Check that all pods have this value."""
        for pod in pods:
            self.assertEqual(pod.tkv("get", "greeting"), f"greeting\n{value}\n")

    def with_a_backup(self, *options: str) -> Pod:
        """A single member with a greeting, which it writes to its backups when it stops, at the latest."""
        (pod,) = self.pods(*options, "--set=members=1")
        pod.start()
        pod.tkv("put", "greeting", "hello")
        until("there is a backup", lambda: any((self.directory / "backups").glob("*.db")))
        return pod

    def test_upgrade_of_the_first_chart(self) -> None:
        """Pods are replaced one at a time, keep their data, and get the new names."""
        archive = self.directory / "chart.tar"
        subprocess.run(["git", "archive", f"--output={archive}", FIRST_CHART, "contrib/helm"], cwd=ROOT, check=True)
        with tarfile.open(archive) as opened:
            opened.extractall(self.directory)
        old = self.pods(chart=str(self.directory / "contrib" / "helm" / "twistedkv"))
        start_together(old)
        old[0].tkv("put", "greeting", "hello")
        for before, after in reversed(list(zip(old, self.pods(), strict=True))):
            before.stop()
            after.start()
            self.assert_greeting([after], "hello")
            server = read_certificate(CertificateFiles.at(after.working_directory / "pki").server)
            self.assertTrue(is_good_for(server, "kv-client.shop.svc.cluster.local"))

    def test_growth_and_lost_quorum(self) -> None:
        """New pods wait for invitations, and so do two that have lost their volumes while the third is down."""
        (single,) = self.pods("--set=members=1")
        single.start()
        single.tkv("put", "greeting", "hello")
        first, *others = self.pods()
        self.join(others, by=single)

        single.stop()
        for pod in others:
            pod.lose_data()
            pod.spawn()
        until("both wait", lambda: all(pod.waits("kv-0 does not answer") for pod in others))
        for pod in others:
            self.assertEqual(pod.stop(), 143)
        forced, _, _ = self.pods("--set=extraArgs={--force-new-cluster}")
        forced.start()
        forced.stop()
        first.start()
        self.join(others, by=first)

    def join(self, pods: Sequence[Pod], by: Pod) -> None:
        """Start empty pods beside a member, and invite them."""
        for pod in pods:
            pod.spawn()
        until("they wait", lambda: all(pod.waits("does not have this member") for pod in pods))
        for pod in pods:
            self.invite(pod, by=by)
        for pod in pods:
            pod.wait_until_ready()
            (self.directory / "kv-join" / pod.name).unlink()
        self.assert_greeting(pods, "hello")

    def test_a_moment_from_a_bucket(self) -> None:
        """All pods restore the same earlier moment, also if they are killed, and a revoked client stays out."""
        start_s3(self)
        self.secret("keys", {"keys": base64.b64encode(os.urandom(32))})
        values = f"--set=backup.bucket={BACKUP_URL},encryption.secret=keys"
        (old,) = self.pods(values, "--set=members=1")
        old.start()
        for user in ("shop", "thief"):
            old.tkv("login", old.tkv("user", "invite", user).split()[-1], f"--directory={self.directory / user}")
        old.tkv("certs", "revoke", "thief")
        old.tkv("put", "greeting", "hello")
        until("there is a backup", lambda: bool(old.tkv("snapshot", "list", BACKUP_URL)))
        moment = datetime.now(UTC).isoformat()
        old.tkv("snapshot", "list", BACKUP_URL)  # takes longer than the resolution of the changes' times
        old.tkv("put", "greeting", "mistake")
        self.uninstall([old])

        pods = self.pods(values, f"--set=restore.id=monday,restore.at={moment}")
        for pod in pods:
            pod.spawn()
        for pod in pods[:2]:
            until("it is being restored", (pod.working_directory / "twistedkv.db").exists)
            pod.kill9()
            pod.spawn()
        for pod in pods:
            pod.wait_until_ready()
        self.assert_greeting(pods, "hello")

        def get_as(user: str) -> str:
            files = {"cacert": "ca.crt", "cert": "client.crt", "key": "client.key"}
            pods[2].variables = {
                f"TWISTEDKVCTL_{flag.upper()}": str(self.directory / user / name) for flag, name in files.items()
            }
            return pods[2].tkv("get", "greeting")

        self.assertIn("hello", get_as("shop"))
        self.assertRaises(ServerFailed, get_as, "thief")

    def test_backup_without_the_ca(self) -> None:
        """The replaced CA in the chart's Secret does not return. The current one from another Secret does."""
        old = self.with_a_backup(CLAIM)
        old.tkv("certs", "rotate-ca")
        current = {name: (old.working_directory / "pki" / name).read_bytes() for name in ("ca.crt", "ca.key")}
        old.stop()
        old.lose_data()
        for values in ("restore.id=monday", "restore.id=monday,restore.newCA=true"):
            (pod,) = self.pods(CLAIM, f"--set=members=1,{values}")
            self.assertIn("certificates.caSecret", pod.run_to_end().stderr)

        self.secret("current", current)
        pods = self.pods(CLAIM, "--set=restore.id=monday,certificates.caSecret=current")
        start_together(pods)
        self.assert_greeting(pods, "hello")
        trusted = load_pem_x509_certificates((pods[2].working_directory / "pki" / "ca.crt").read_bytes())
        # The member may have dropped the old CA from its file only after the copy was made.
        self.assertEqual(trusted, load_pem_x509_certificates(current["ca.crt"])[-1:])

    def test_lost_ca(self) -> None:
        """A new CA, which no client trusts, is used only on request."""
        old = self.with_a_backup(CLAIM)
        old.tkv("certs", "adopt")
        self.uninstall([old])
        (pod,) = self.pods(CLAIM, "--set=members=1,restore.id=monday")
        self.assertIn("restore.newCA", pod.run_to_end().stderr)
        ensure_certificates(self.directory / "fresh")
        pods = self.pods(CLAIM, "--set=restore.id=monday,restore.newCA=true,certificates.caSecret=fresh")
        start_together(pods)
        self.assert_greeting(pods, "hello")
        self.assertIn("tkv login", pods[1].tkv("user", "invite", "shop"))

    def test_restore_with_cert_manager(self) -> None:
        """The backups of another release are only read."""
        self.uninstall([self.with_a_backup(CLAIM)])
        source = self.directory / "source"
        shutil.move(self.directory / "backups", source)
        before = set(source.rglob("*"))
        pods = self.pods(
            CERT_MANAGER,
            CLAIM,
            "--set=restore.id=monday,restore.from=/mnt/source",
            '--set-json=extraVolumeMounts=[{"name": "source", "mountPath": "/mnt/source"}]',
            '--set-json=extraVolumes=[{"name": "source", "persistentVolumeClaim": {"claimName": "source"}}]',
        )
        self.issue_like_cert_manager(pods)
        start_together(pods)
        self.assert_greeting(pods, "hello")
        self.assertEqual(set(source.rglob("*")), before)

    def test_value_on_a_running_release(self) -> None:
        """A pod with data restores nothing, and neither does it when it loses its volume later."""
        self.with_a_backup(CLAIM).stop()
        (pod,) = self.pods(CLAIM, "--set=members=1,restore.id=monday")
        pod.start()
        self.assert_greeting([pod], "hello")
        pod.lose_data()
        pod.spawn()
        until("it refuses", lambda: pod.waits("monday was used"))
