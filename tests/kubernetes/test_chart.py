"""A real API server accepts the Helm chart."""

from tests.kubernetes.client import KubernetesClient
from tests.kubernetes.processes import ApiServerProcess, kubeconfig
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.chart import CHART, IMAGE, SHAPES, helm, render
from tests.support.servers.launchers.processes import TwistedkvProcess

_OPERATORS = (
    ("cert-manager.io", "Certificate"),
    ("monitoring.coreos.com", "PodMonitor"),
    ("monitoring.coreos.com", "PrometheusRule"),
)


class ChartTests(ServerCase):
    def test_install_and_upgrade(self) -> None:
        """Each shape installs, its pods meet the restricted security standard, and upgrades keep CA and quorum."""
        (store,) = self.start(TwistedkvProcess)
        assert store.tls is not None
        options = ["--disable-admission-plugins=ServiceAccount"]  # no controller creates the accounts
        server = ApiServerProcess(self.directory / "api-server", store.tls, [store], options)
        self.addCleanup(server.kill9)
        server.start()
        client, config = KubernetesClient(server), f"--kubeconfig={kubeconfig(self.directory, server)}"
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        for group, kind in _OPERATORS:
            names = {"kind": kind, "plural": f"{kind.lower()}s"}
            versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
            spec = {"group": group, "scope": "Namespaced", "names": names, "versions": versions}
            definition = {"metadata": {"name": f"{names['plural']}.{group}"}, "spec": spec}
            client.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
        for number, shape in enumerate(SHAPES):
            space, labels = f"shape-{number}", {"pod-security.kubernetes.io/enforce": "restricted"}
            client.create("/api/v1/namespaces", {"metadata": {"name": space, "labels": labels}})
            helm("install", "kv", CHART, config, f"--namespace={space}", IMAGE, *shape)
            spec = render(*shape)["StatefulSet/kv"]["spec"]
            pod = spec["template"]["spec"]
            if "volumeClaimTemplates" in spec:
                pod["volumes"].append({"name": "data", "persistentVolumeClaim": {"claimName": "data"}})
            body = {"metadata": {"name": "kv-0"}, "spec": pod}
            client.create(f"/api/v1/namespaces/{space}/pods?fieldValidation=Strict", body)
        secret = "/api/v1/namespaces/shape-0/secrets/kv-ca"
        before = client.get(secret)["data"]
        helm("upgrade", "kv", CHART, config, "--namespace=shape-0", "--set=image=twistedkv:build-2")
        self.assertEqual(client.get(secret)["data"], before)
        shrink = ("upgrade", "kv", CHART, config, "--namespace=shape-0", IMAGE, "--set=members=1")
        self.assertIn("shrinkFrom=3", str(self.assertRaises(ValueError, helm, *shrink)))
        helm(*shrink, "--set=shrinkFrom=3")
        for options, count in (([], 4), (["--set=peerPortInMesh=true"], 0), (["--reset-values"], 0)):
            helm(*shrink, *options)
            template = client.get("/apis/apps/v1/namespaces/shape-0/statefulsets/kv")["spec"]["template"]
            self.assertEqual(len(template["metadata"].get("annotations", {})), count)
