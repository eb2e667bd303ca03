"""The Helm chart renders, and the commands of its pods start a cluster."""

import base64
import json
import os
import re
import shutil
import sys
from base64 import b64decode
from collections.abc import Mapping
from pathlib import Path
from tempfile import mkdtemp

import yaml
from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from tests.support.security.platforms import PlatformCA
from tests.support.servers.faults.faketime import clock_variables
from tests.support.servers.launchers.chart import (
    CERT_MANAGER,
    CHART,
    IMAGE,
    PAIR,
    SERVICE,
    SHAPES,
    ChartCase,
    Pod,
    helm,
    render,
)
from tests.support.servers.launchers.cluster import start_together, until
from twistedkv.app.pki.files.directory import CertificateFiles, read_certificate
from twistedkv.protocols.tls.certificates import is_good_for


def _blocks(language: str) -> list[str]:
    return re.findall(rf"(?s)```{language}\n(.*?)```", (ROOT / "docs" / "helm.md").read_text())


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
            ("members", ["--set=members=4"]),
            ("members", [PAIR, "--set=members=5"]),
            ("restore.id", ["--set=backup.claim=backups,restore.at=14:00"]),
            ("restore.index", ["--set=backup.claim=backups,restore.id=monday,restore.at=14:00,restore.index=7"]),
            ("restore.from", ["--set=restore.id=monday"]),
            ("serviceAccount.create", ["--set=serviceAccount.name=ours,serviceAccount.annotations.role=kv"]),
        ):
            self.assertIn(name, str(self.assertRaises(ValueError, render, *options)))

    def test_first_release_can_be_upgraded(self) -> None:
        """The immutable fields are those of the first chart, and ``--reuse-values`` needs no later value."""
        later = (
            "members shrinkFrom clusterDomain encryption restore serviceAccount extraEnv extraVolumes extraVolumeMounts"
        )
        statefulset = render(*(f"--set={name}=null" for name in later.split()))["StatefulSet/kv"]
        self.assertEqual(statefulset, render()["StatefulSet/kv"])
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}
        labels = {"app.kubernetes.io/name": "twistedkv", "app.kubernetes.io/instance": "kv"}
        immutable = {
            "serviceName": "kv",
            "podManagementPolicy": "Parallel",
            "selector": {"matchLabels": labels},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        }
        mutable = ("replicas", "template", "minReadySeconds")
        self.assertEqual({key: value for key, value in statefulset["spec"].items() if key not in mutable}, immutable)

    def test_threshold(self) -> None:
        """It is off unless it is set, also with the values of an earlier chart."""
        for shape in ([], [PAIR]):
            for values, expected in (
                ("members=3", []),
                ("autoCompactionThreshold=null", []),
                ("autoCompactionThreshold=80", ["80"]),
            ):
                statefulset = str(render(*shape, f"--set={values}")["StatefulSet/kv"])
                self.assertEqual(re.findall(r"--auto-compaction-threshold=(\w*)", statefulset), expected)

    def test_number_of_members(self) -> None:
        """The budget lets a minority be evicted, and a single member has none."""
        objects = render("--set=members=5")
        self.assertEqual(objects["StatefulSet/kv"]["spec"]["replicas"], 5)
        self.assertEqual(objects["PodDisruptionBudget/kv"]["spec"]["maxUnavailable"], 2)
        self.assertEqual(render(PAIR)["PodDisruptionBudget/kv"]["spec"]["maxUnavailable"], 1)
        self.assertNotIn("PodDisruptionBudget/kv", render("--set=members=1"))

    def upgrading(self, spec: Mapping[str, object]) -> str:
        """Return a copy of the chart that finds a StatefulSet with this spec."""
        chart = mkdtemp()
        self.addCleanup(shutil.rmtree, chart)
        shutil.copytree(CHART, chart, dirs_exist_ok=True)
        helpers = Path(chart, "templates", "_helpers.tpl")
        lookup = 'lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name'  # needs an API server
        helpers.write_text(helpers.read_text().replace(lookup, f"fromJson `{json.dumps({'spec': spec})}`"))
        return chart

    def test_fewer_members(self) -> None:
        """An upgrade of five pods to fewer needs a confirmation of that very number."""
        chart = self.upgrading({"replicas": 5})
        for values in ("members=3", "members=3,shrinkFrom=7"):
            self.assertIn("shrinkFrom=5", str(self.assertRaises(ValueError, render, f"--set={values}", chart=chart)))
        for values in ("members=3,shrinkFrom=5", "members=7"):
            render(f"--set={values}", chart=chart)

    def test_names_for_cert_manager(self) -> None:
        """The Certificate has each form of the names of both Services and of all pods."""
        certificate = render(CERT_MANAGER, "--set=members=5,clusterDomain=k8s.example")["Certificate/kv-server"]
        forms = ("", ".shop", ".shop.svc", ".shop.svc.k8s.example")
        names = {name + form for name in ("kv", "kv-client", "kv-0.kv", "kv-4.kv") for form in forms}
        self.assertLessEqual(names, set(certificate["spec"]["dnsNames"]))

    def test_extra_addresses(self) -> None:
        """An IPv6 address has brackets in a URL, and none in a Certificate."""
        objects = render(CERT_MANAGER, "--set=certificates.extraHosts={kv.example,192.0.2.1,fd00::1,[fd00::2]}")
        spec = objects["Certificate/kv-server"]["spec"]
        self.assertEqual(spec["ipAddresses"], ["127.0.0.1", "192.0.2.1", "fd00::1", "fd00::2"])
        self.assertEqual(spec["dnsNames"][-1], "kv.example")
        (urls,) = re.findall(r"--advertise-client-urls=([^']*)", str(objects["StatefulSet/kv"]))
        hosts = ("kv.example", "192.0.2.1", "[fd00::1]", "[fd00::2]")
        self.assertEqual(urls.split(",")[2:], [f"https://{host}:2379" for host in hosts])

    def annotations(self, *options: str) -> Mapping[str, str]:
        return dict(render(*options)["StatefulSet/kv"]["spec"]["template"]["metadata"]["annotations"])

    def test_sidecars(self) -> None:
        """The sidecars of Istio and Linkerd skip the peer port in both directions, and also the user's ports."""
        istio = [f"traffic.sidecar.istio.io/exclude{way}boundPorts" for way in ("In", "Out")]
        linkerd = [f"config.linkerd.io/skip-{way}bound-ports" for way in ("in", "out")]
        expected = dict.fromkeys(istio + linkerd, "2380")
        for values in (
            "podAnnotations=null",
            "peerPortInMesh=null",
            "extraArgs={--peer-skip-client-san-verification=false}",
        ):
            self.assertEqual(self.annotations(f"--set={values}"), expected)
        variable = "extraEnv[0].name=TWISTEDKV_PEER_SKIP_CLIENT_SAN_VERIFICATION,extraEnv[0].value=false"
        self.assertEqual(self.annotations(f"--set-string={variable}"), expected)
        given = {istio[0]: "2380, 9090", istio[1]: "", linkerd[1]: "443,12380", "team": "shop"}
        expected |= {istio[0]: "2380,9090", linkerd[1]: "443,12380,2380", "team": "shop"}
        self.assertEqual(self.annotations(f"--set-json=podAnnotations={json.dumps(given)}"), expected)
        self.assertIn(2381, [each["port"] for each in render()["Service/kv"]["spec"]["ports"]])

    def test_releases_that_stay_in_the_mesh(self) -> None:
        """On request, without peers, or without the check of their addresses, the annotations are only the user's."""
        for option in (
            PAIR,
            "--set=peerPortInMesh=true",
            "--set=extraArgs={--peer-skip-client-san-verification}",
            "--set=extraArgs={--experimental-peer-skip-client-san-verification=true}",
            "--set-string=extraEnv[0].name=TWISTEDKV_PEER_SKIP_CLIENT_SAN_VERIFICATION,extraEnv[0].value=true",
        ):
            self.assertEqual(self.annotations(option, "--set=podAnnotations.team=shop"), {"team": "shop"})

    def test_upgrade_leaves_the_peer_port_where_it_is(self) -> None:
        """An upgrade adds the annotations only on request, and keeps them once they are there."""
        skipped = self.annotations()
        for before, value, after in (
            ({}, "null", {}),
            ({}, "false", skipped),
            (dict.fromkeys(skipped, "443"), "null", {}),
            (dict.fromkeys(skipped, "443,2380"), "null", skipped),
            (skipped, "true", {}),
        ):
            chart = self.upgrading({"template": {"metadata": {"annotations": before} if before else {}}})
            spec = render(f"--set=peerPortInMesh={value}", chart=chart)["StatefulSet/kv"]["spec"]
            self.assertEqual(spec["template"]["metadata"]["annotations"], after)

    def test_workload_ca_may_be_missing(self) -> None:
        """A pod starts before the platform has created the ConfigMap."""
        pod = render("--set=certificates.workloadCA.configMap=spire")["StatefulSet/kv"]["spec"]["template"]["spec"]
        self.assertIn({"name": "workload-ca", "configMap": {"name": "spire", "optional": True}}, pod["volumes"])

    def test_account_and_extras(self) -> None:
        """The pods get a new or an existing account, and the extra variables, mounts and volumes."""
        objects = render(
            "--set=serviceAccount.create=true,serviceAccount.annotations.role=kv",
            '--set-json=extraEnv=[{"name": "AWS_CA_BUNDLE", "value": "/etc/s3/ca.crt"}]',
            '--set-json=extraVolumeMounts=[{"name": "s3", "mountPath": "/etc/s3"}]',
            '--set-json=extraVolumes=[{"name": "s3", "configMap": {"name": "s3"}}]',
        )
        pod = objects["StatefulSet/kv"]["spec"]["template"]["spec"]
        self.assertEqual(objects["ServiceAccount/kv"]["metadata"]["annotations"], {"role": "kv"})
        self.assertEqual(pod["serviceAccountName"], "kv")
        self.assertIn({"name": "AWS_CA_BUNDLE", "value": "/etc/s3/ca.crt"}, pod["containers"][0]["env"])
        self.assertIn({"name": "s3", "mountPath": "/etc/s3"}, pod["containers"][0]["volumeMounts"])
        self.assertIn({"name": "s3", "configMap": {"name": "s3"}}, pod["volumes"])
        objects = render(PAIR, "--set=serviceAccount.name=ours")
        self.assertEqual(objects["StatefulSet/kv"]["spec"]["template"]["spec"]["serviceAccountName"], "ours")
        self.assertNotIn("ServiceAccount/ours", objects)


class MembersTests(ChartCase):
    def remove(self, name: str, pod: Pod) -> None:
        """Remove a member, as soon as the others have been connected for long enough."""
        (member,) = (line.split(",")[0] for line in pod.tkv("member", "list").splitlines() if f" {name}," in line)
        until("the member is removed", lambda: bool(pod.tkv("member", "remove", member)))

    def test_doctor(self) -> None:
        """Each pod is examined at its own address, although all advertise the Service, which any of them answers."""
        pods = self.pods()
        start_together(pods)
        self.start_service(pods)
        for endpoint in (pods[0].host, SERVICE):
            pods[0].variables = {"TWISTEDKVCTL_ENDPOINTS": f"https://{endpoint}:{pods[0].port}"}
            findings = json.loads(pods[0].tkv("doctor", "-w", "json"))
            warnings = [each["text"] for each in findings if each["level"] != "ok"]
            self.assertEqual([text for text in warnings if not re.search("CPU time|are slow", text)], [])

    def test_a_year_later(self) -> None:
        """Members that were off until their certificates had expired start again, and keep the Service's name."""
        pods = self.pods()
        start_together(pods)
        pods[0].tkv("put", "greeting", "hello")
        for pod in pods:
            pod.kill9()
            pod.variables = clock_variables(FAKETIME="+400d")
        server = CertificateFiles.at(pods[2].working_directory / "pki").server
        before = read_certificate(server)
        start_together(pods)
        self.assertEqual(pods[2].tkv("get", "greeting"), "greeting\nhello\n")
        self.assertGreater(read_certificate(server).not_valid_after_utc, before.not_valid_after_utc)
        for name in (SERVICE, "kv-client", "kv.shop", "kv-2.kv.shop.svc", "kv-client.shop.svc.cluster.local"):
            self.assertTrue(is_good_for(read_certificate(server), name), name)

    def test_clock_behind_helm(self) -> None:
        """A pod for which Helm's CA is not valid yet blames the clock, and starts when that is corrected."""
        (pod,) = self.pods("--set=members=1")
        offset = self.directory / "offset"
        offset.write_text("-1h")
        pod.variables = clock_variables(FAKETIME_TIMESTAMP_FILE=str(offset), FAKETIME_CACHE_DURATION="1")
        pod.spawn()
        until("the pod waits", lambda: pod.waits("clock"))
        offset.write_text("+0")
        pod.wait_until_ready()
        self.assertEqual(pod.tkv("put", "greeting", "hello"), "OK\n")

    def use_application(self, pod: Pod, files: Mapping[str, bytes], user: str) -> None:
        """Connect as the manual's application, with these files in its volume."""
        self.secret("application", files)
        (container,) = yaml.safe_load(_blocks("yaml")[0])["spec"]["containers"]
        mount = container["volumeMounts"][0]["mountPath"]
        pod.variables = {
            each["name"]: each["value"]
            .replace(mount, str(self.directory / "application"))
            .replace("kv-client:2379", pod.address)
            for each in container["env"]
        }
        self.assertIn(user, pod.tkv("whoami"))
        program = "from twistedkv.client import BlockingClient\n"
        program += "with BlockingClient() as kv: print(kv.put('teams/shop/a', 'b'))"
        self.assertEqual(pod.execute([sys.executable, "-c", program]).stdout, "2\n")

    def test_application(self) -> None:
        """The manual's command prints a Secret, with which the manual's pod connects."""
        (pod,) = self.pods("--set=members=1")
        pod.start()
        (command,) = re.findall(r"kv-0 -- tkv (.*) \| kubectl apply", "".join(_blocks("sh")))
        pod.tkv("user", "add", "root:secret")
        pod.tkv("auth", "enable")
        secret = yaml.safe_load(pod.tkv(*command.replace("--user root", "--user root:secret").split()))
        self.assertEqual(
            (secret["apiVersion"], secret["kind"], secret["metadata"]), ("v1", "Secret", {"name": "shop-kv"})
        )
        self.use_application(pod, {name: b64decode(text) for name, text in secret["data"].items()}, "shop")

    def test_workload(self) -> None:
        """The manual's commands admit a pod with a certificate such as that of the manual's Certificate."""
        platform = PlatformCA.create()
        self.secret("workload-ca", {"ca.crt": platform.pem})
        (commands,) = (block for block in _blocks("sh") if "workloadCA" in block)
        (pod,) = self.pods("--set=members=1", *re.findall(r"(--set) (\S+)", commands)[0])
        pod.start()
        authority = pod.execute(["sh", "-c", re.findall(r"sh -c '(cat .*)'", commands)[0]]).stdout
        pod.tkv(*re.findall(r"-- tkv (.*)", commands)[0].split())
        pod.tkv("user", "add", "root:secret")
        pod.tkv("auth", "enable")
        (name,) = yaml.safe_load(_blocks("yaml")[1])["spec"]["uris"]
        pair = platform.issue(self.directory / "web", [name])
        files = {"client.crt": pair.certificate.read_bytes(), "client.key": pair.key.read_bytes()}
        self.use_application(pod, {"ca.crt": authority.encode(), **files}, name)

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
        third.spawn()
        until("the empty pod waits", lambda: third.waits("kv-0 has a certificate"))
        self.assertTrue(third.passes("liveness"))
        self.remove("kv-2", first)
        self.secret("kv-join", {"kv-1": b"", "kv-2": b""})  # the command that prints the invitation has failed
        until("the empty pod waits for a token", lambda: third.waits("no token"))
        second.restart()
        self.invite(third, by=first)
        third.wait_until_ready()
        self.assertTrue(
            is_good_for(read_certificate(CertificateFiles.at(third.working_directory / "pki").server), "kv")
        )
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
        self.issue_like_cert_manager(pods)
        start_together(pods)
        self.assertEqual(pods[0].tkv("put", "greeting", "hello"), "OK\n")
        until("there is a backup", lambda: any((self.directory / "backups").glob("*.db")))
        pods[2].lose_data()
        pods[2].variables = clock_variables(FAKETIME="+400d")
        pods[2].spawn()
        until("a pod for which the certificates have expired blames the clocks", lambda: pods[2].waits("clocks"))
        pods[2].kill9()
        pods[2].variables = {}
        self.remove("kv-2", pods[0])
        url = f"https://{pods[2].host}:{pods[2].peer_port}"
        until("the member is added", lambda: bool(pods[0].tkv("member", "add", "kv-2", f"--peer-urls={url}")))
        pods[2].start()
        self.assertEqual(pods[2].tkv("get", "greeting"), "greeting\nhello\n")

    def test_restore(self) -> None:
        """All pods get the data and the CA of a backup. Neither a restart nor lost volumes restore it again."""
        self.secret("keys", {"keys": base64.b64encode(os.urandom(32))})
        values = "--set=backup.claim=backups,encryption.secret=keys"
        (old,) = self.pods(values, "--set=members=1")
        old.start()
        old.tkv("put", "greeting", "hello")
        until("there is a backup", lambda: any((self.directory / "backups").glob("*.db")))
        authority = (old.working_directory / "pki" / "ca.crt").read_text()
        self.uninstall([old])

        first, second, third = pods = self.pods(values, "--set=restore.id=monday")
        start_together(pods)
        self.assertEqual(third.tkv("get", "greeting"), "greeting\nhello\n")
        self.assertEqual((third.working_directory / "pki" / "ca.crt").read_text(), authority)
        revisions = {json.loads(pod.tkv("get", "greeting", "-w", "json"))["header"]["revision"] for pod in pods}
        self.assertEqual(revisions, {1_000_000_002})
        first.tkv("put", "greeting", "later")
        first.restart()
        self.assertEqual(first.tkv("get", "greeting"), "greeting\nlater\n")

        first.kill9()
        for pod in (second, third):
            pod.lose_data()
            pod.spawn()
        until("both wait for the pod with data", lambda: all(pod.waits("kv-0 does not") for pod in (second, third)))
        first.lose_data()
        first.spawn()
        until("all refuse to restore again", lambda: all(pod.waits("monday was used") for pod in pods))
