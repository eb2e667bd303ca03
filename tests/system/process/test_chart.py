"""The Helm chart renders, and the commands of its pods start a cluster."""

from __future__ import annotations

import subprocess

from twisted.trial.unittest import SynchronousTestCase

from tests.support.chart import CERT_MANAGER, CHART, IMAGE, PAIR, SERVICE, SHAPES, ChartCase, Pod, helm, render
from tests.support.pki import ensure_certificates
from tests.support.programs import require
from tests.support.servers.cluster import start_together, until
from twistedkv.app.pki.files.directory import Certificates, read_certificate
from twistedkv.protocols.tls.certificates import is_good_for


class RenderingTests(SynchronousTestCase):
    def test_lint(self) -> None:
        """Helm finds no fault in any shape."""
        for shape in SHAPES:
            helm("lint", "--strict", CHART, IMAGE, *shape)

    def test_refused_values(self) -> None:
        """A value that is misspelt, would be ignored, or lets members get different builds is named in an error."""
        for name, options in (
            ("image", ["--set=image=registry:5000/twistedkv"]),
            ("image", ["--set=image=twistedkv:latest"]),
            ("replicas", ["--set=replicas=5"]),
            ("caSecret", [PAIR, "--set=certificates.caSecret=ours"]),
        ):
            self.assertIn(name, str(self.assertRaises(ValueError, render, *options)))


class MembersTests(ChartCase):
    def remove(self, name: str, pod: Pod) -> None:
        """Remove a member, as soon as the others have been connected for long enough."""
        (member,) = (line.split(",")[0] for line in pod.tkv("member", "list").splitlines() if f" {name}," in line)
        until("the member is removed", lambda: bool(pod.tkv("member", "remove", member)))

    def test_a_year_later(self) -> None:
        """Members that were off until their certificates had expired start again, and keep the Service's name."""
        pods = self.pods()
        start_together(pods)
        pods[0].tkv("put", "greeting", "hello")
        # faketime itself would stay between the test and the member, and not pass signals on.
        command = [require("faketime", package="faketime"), "-m", "-f", "+0", "printenv", "LD_PRELOAD"]
        library = subprocess.check_output(command, text=True).strip()
        for pod in pods:
            pod.kill9()
            pod.variables = {"LD_PRELOAD": library, "FAKETIME": "+400d", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
        server = Certificates.at(pods[2].working_directory / "pki").server
        before = read_certificate(server)
        start_together(pods)
        self.assertEqual(pods[2].tkv("get", "greeting"), "greeting\nhello\n")
        self.assertGreater(read_certificate(server).not_valid_after_utc, before.not_valid_after_utc)
        self.assertTrue(is_good_for(read_certificate(server), SERVICE))

    def test_after_a_new_ca(self) -> None:
        """With an outdated Secret, a pod restarts, and one that has lost its volume returns by an invitation."""
        first, second, third = pods = self.pods()
        start_together(pods)
        first.tkv("put", "greeting", "hello")
        first.tkv("certs", "rotate-ca")
        old = (self.directory / "kv-ca" / "ca.crt").read_text()
        until("all drop the CA", lambda: all(old not in (p.working_directory / "pki/ca.crt").read_text() for p in pods))
        second.restart()
        third.lose_data()
        self.remove("kv-2", first)
        self.secret("kv-join", {"kv-2": first.tkv("member", "invite", "--local", "kv-2").split()[-1].encode()})
        third.start()
        (self.directory / "kv-join" / "kv-2").unlink()
        third.restart()
        self.assertEqual(third.tkv("get", "greeting"), "greeting\nhello\n")

    def test_a_bucket(self) -> None:
        """The members get the bucket, the retention and the variables of the Secret; a claim beside it is refused."""
        values = r"--set=backup.bucket=s3://b/kv,backup.secret=aws,backup.keep=24\,7d"
        (container,) = render(values)["StatefulSet/kv"]["spec"]["template"]["spec"]["containers"]
        self.assertLessEqual({"--backup-dir=s3://b/kv", "--backup-keep=24,7d"}, set(container["args"]))
        self.assertEqual(container["envFrom"], [{"secretRef": {"name": "aws"}}])
        self.assertRaises(ValueError, render, values, "--set=backup.claim=backups")

    def test_cert_manager_and_backups(self) -> None:
        """With Secrets like cert-manager's, members form a cluster, write backups, and replace a lost volume."""
        pods = self.pods(CERT_MANAGER, "--set=backup.claim=backups,backup.every=1s")
        files = ensure_certificates(self.directory / "issuer", [pod.host for pod in pods])
        paths = {"ca.crt": files.ca.certificate, "tls.crt": files.peer.certificate, "tls.key": files.peer.key}
        for name in ("kv-server", "kv-peer"):
            self.secret(name, {key: path.read_bytes() for key, path in paths.items()})
        start_together(pods)
        self.assertEqual(pods[0].tkv("put", "greeting", "hello"), "OK\n")
        until("there is a backup", lambda: any((self.directory / "backups").glob("*.db")))
        pods[2].lose_data()
        self.remove("kv-2", pods[0])
        url = f"https://{pods[2].host}:{pods[2].peer_port}"
        until("the member is added", lambda: bool(pods[0].tkv("member", "add", "kv-2", f"--peer-urls={url}")))
        self.secret("kv-join", {"state": b"existing"})
        pods[2].start()
        self.assertEqual(pods[2].tkv("get", "greeting"), "greeting\nhello\n")
