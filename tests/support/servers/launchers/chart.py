"""Renders the Helm chart, and runs the commands of its pods on this machine.

``python -m tests.support.servers.launchers.chart`` installs Helm from conda-forge outside the checkout, unless it is
on the ``PATH``.
"""

import base64
import os
import re
import select
import shutil
import socket
import socketserver
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from random import Random
from typing import Any, Final

import yaml

from tests import ROOT
from tests.support.install.cache import build_once, cached
from tests.support.install.conda import install
from tests.support.security.pki import ensure_certificates
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import HANG_S, ServerFailed, ServerProcess, free_ports

CHART: Final = str(ROOT / "contrib" / "helm" / "twistedkv")
IMAGE: Final = "--set=image=twistedkv:build-1"
PAIR: Final = "--set=postgresql.secret=database"
CERT_MANAGER: Final = "--set=certificates.issuerRef.name=ours"
EXTRAS: Final = (
    "--set=backup.claim=backups,monitoring.podMonitor=true,certificates.extraHosts={kv.example.com,192.0.2.1}",
    "--set=serviceAccount.create=true,encryption.secret=keys,restore.id=monday,extraEnv[0].name=TZ,extraEnv[0].value=UTC",
    f"--set-file=monitoring.alerts={ROOT / 'contrib' / 'alerts.yml'}",
)
SHAPES: Final = ((), ("--set=members=5",), (PAIR,), (CERT_MANAGER, *EXTRAS), (PAIR, CERT_MANAGER, *EXTRAS))
SERVICE: Final = "127.0.1.9"  # This address stands for the clients' Service. Pod N has 127.0.1.N+1.
_VERSION: Final = "4.2.0"
_INSTALLED: Final = cached(f"helm-{_VERSION}")


def _find() -> str | None:
    return shutil.which("helm", path=_INSTALLED / "bin") or shutil.which("helm")


def helm(*arguments: str) -> str:
    """Run Helm, and return its output. Raises ValueError with its message if it fails."""
    if (program := _find()) is None:
        raise FileNotFoundError("this test needs helm: install it, or install micromamba and run `make helm`")
    done = subprocess.run([program, *arguments], capture_output=True, text=True, timeout=HANG_S, check=False)
    if done.returncode:
        raise ValueError(done.stdout + done.stderr)
    return done.stdout


def render(*options: str, chart: str = CHART) -> dict[str, Any]:
    """The objects of the release ``kv``, by ``KIND/NAME``."""
    documents = yaml.safe_load_all(helm("template", "kv", chart, "--namespace=shop", IMAGE, *options))
    return {f"{each['kind']}/{each['metadata']['name']}": each for each in documents if each}


class Pod(ServerProcess):
    """A pod's container, with directories for its volumes, and loopback addresses for host names.

    Args:
        directory: its parent has a directory for each Secret, ConfigMap and claim.
        ports: for clients, peers and metrics; the same for all pods.
    """

    label = "pod"
    variables: Mapping[str, str] = {}  # in addition to the container's

    def __init__(self, directory: Path, spec: Any, number: int, ports: Sequence[int]) -> None:
        super().__init__(directory, name=f"kv-{number}")
        self.host = f"127.0.1.{number + 1}"
        self.port, self.peer_port, self._metrics_port = ports
        self._ports = dict(zip(("2379", "2380", "2381"), ports, strict=True))
        (self._container,) = spec["containers"]
        shared = {
            each["name"]: directory.parent / (source.get("secretName") or source.get("claimName") or source["name"])
            for each in spec["volumes"]
            if (source := each.get("secret") or each.get("persistentVolumeClaim") or each.get("configMap"))
        }
        self._mounts = {
            each["mountPath"]: shared.get(each["name"], directory / each["name"])
            for each in self._container["volumeMounts"]
        }
        for path in self._mounts.values():
            path.mkdir(parents=True, exist_ok=True)
        self.working_directory = self._mounts["/var/lib/twistedkv"]

    def tkv(self, *arguments: str) -> str:
        """Run ``tkv`` as ``kubectl exec`` does, and return its output."""
        done = self.execute([sys.executable, "-m", "twistedkv.cli", "--command-timeout=60s", *arguments])
        if done.returncode:
            raise ServerFailed(done.stderr)
        return done.stdout

    def lose_data(self) -> None:
        """Kill it, and give it an empty data directory."""
        self.kill9()
        shutil.rmtree(self.working_directory)
        self.working_directory.mkdir()

    def waits(self, reason: str) -> bool:
        """Whether it holds its member back, for a reason that includes this text."""
        with closing(HTTPConnection(self.host, self._metrics_port, timeout=HANG_S)) as connection:
            try:
                connection.request("GET", "/readyz")
                response = connection.getresponse()
                text = response.read().decode()
            except OSError, HTTPException:
                return False
        return response.status == 503 and text.startswith("waiting") and reason in text

    def passes(self, kind: str) -> bool:
        """Whether the probe of this kind succeeds."""
        probe = self._container[f"{kind}Probe"]
        if "exec" in probe:
            return self.execute([self._local(each) for each in probe["exec"]["command"]]).returncode == 0
        with closing(HTTPConnection(self.host, self._metrics_port, timeout=HANG_S)) as connection:
            try:
                connection.request("GET", probe["httpGet"]["path"])
                return connection.getresponse().status == 200
            except OSError, HTTPException:
                return False

    def execute(self, command: Sequence[str]) -> subprocess.CompletedProcess[str]:
        """Run a command as ``kubectl exec`` does."""
        return subprocess.run(
            command,
            env=self._environment(),
            cwd=self.working_directory,
            capture_output=True,
            text=True,
            timeout=HANG_S,
            check=False,
        )

    def _local(self, text: str) -> str:
        text = text.replace("$(POD_NAME)", self.name).replace("kv-client.shop.svc:", f"{SERVICE}:")
        text = re.sub(r"(0\.0\.0\.0|127\.0\.0\.1):", f"{self.host}:", text)
        text = re.sub(r"kv-(\d)\.kv(\.shop\.svc)?:", lambda pod: f"127.0.1.{int(pod[1]) + 1}:", text)
        text = re.sub(r":(2379|238[01])\b", lambda port: f":{self._ports[port[1]]}", text)
        return re.sub("|".join(self._mounts), lambda path: str(self._mounts[path[0]]), text)

    def _command(self) -> list[str]:
        return [self._local(each) for each in self._container["command"] + self._container["args"]]

    def _environment(self) -> dict[str, str]:
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        variables = {**super()._environment(), "PATH": path, "PYTHONPATH": str(ROOT), "HOME": str(self.directory)}
        for each in self._container["env"]:
            if "value" in each:
                variables[each["name"]] = self._local(each["value"])
            elif secret := each["valueFrom"].get("secretKeyRef"):
                file = self.directory.parent / secret["name"] / secret["key"]
                if file.exists() or not secret.get("optional"):
                    variables[each["name"]] = file.read_text()
            else:
                variables[each["name"]] = self.name
        return {**variables, **self.variables}

    def _healthy(self) -> bool:
        return self.passes("startup") and self.passes("readiness")


class _Service(socketserver.ThreadingTCPServer):
    """The clients' Service, which passes each connection to any running pod."""

    allow_reuse_address = daemon_threads = True

    def __init__(self, pods: Sequence[Pod]) -> None:
        super().__init__((SERVICE, pods[0].port), socketserver.BaseRequestHandler)
        self._pods = pods
        self._random = Random(1)

    def finish_request(self, request: Any, client_address: Any) -> None:
        pod = self._random.choice([pod for pod in self._pods if pod.running])
        with suppress(OSError), socket.create_connection((pod.host, pod.port)) as server:
            other_end = {request: server, server: request}
            while True:
                source = select.select(list(other_end), [], [])[0][0]
                if not (data := source.recv(1 << 16)):
                    return
                other_end[source].sendall(data)


class ChartCase(ServerCase):
    """Has the pods of a release, and kills them at the end."""

    _ports: Sequence[int] = ()

    def secret(self, name: str, files: Mapping[str, bytes]) -> None:
        """Create a Secret."""
        (self.directory / name).mkdir(exist_ok=True)
        for key, content in files.items():
            (self.directory / name / key).write_bytes(content)

    def issue_like_cert_manager(self, pods: Sequence[Pod]) -> None:
        """Create the Secrets of the chart's Certificates."""
        files = ensure_certificates(self.directory / "issuer", [pod.host for pod in pods])
        paths = {"ca.crt": files.ca.certificate, "tls.crt": files.peer.certificate, "tls.key": files.peer.key}
        for name in ("kv-server", "kv-peer"):
            self.secret(name, {key: path.read_bytes() for key, path in paths.items()})

    def start_service(self, pods: Sequence[Pod]) -> None:
        """Forward the connections to :data:`SERVICE` to these pods."""
        service = _Service(pods)
        threading.Thread(target=service.serve_forever, daemon=True).start()
        self.addCleanup(service.server_close)
        self.addCleanup(service.shutdown)

    def invite(self, pod: Pod, by: Pod) -> None:
        """Put an invitation for a pod into its Secret. As in Kubernetes, the file appears complete."""
        self.secret("kv-join", {"new": by.tkv("member", "invite", "--local", pod.name).split()[-1].encode()})
        (self.directory / "kv-join" / "new").replace(self.directory / "kv-join" / pod.name)

    def uninstall(self, pods: Sequence[Pod]) -> None:
        """Stop the pods, and delete their volumes and the chart's CA."""
        for pod in pods:
            pod.stop()
            pod.lose_data()
        shutil.rmtree(self.directory / "kv-ca", ignore_errors=True)

    def pods(self, *options: str, chart: str = CHART) -> list[Pod]:
        """Install or upgrade the chart, without starting or stopping any pods."""
        objects = render(*options, chart=chart)
        ports = self._ports = self._ports or free_ports(3)
        authority = objects.get("Secret/kv-ca")
        if authority and not (self.directory / "kv-ca").exists():
            self.secret("kv-ca", {key: base64.b64decode(text) for key, text in authority["data"].items()})
        spec = objects["StatefulSet/kv"]["spec"]
        pods = [Pod(self.directory / str(n), spec["template"]["spec"], n, ports) for n in range(spec["replicas"])]
        for pod in pods:
            self.addCleanup(pod.kill9)
        return pods


if __name__ == "__main__" and _find() is None:
    try:
        build_once(_INSTALLED, lambda directory: install(directory, f"kubernetes-helm={_VERSION}"))
    except (OSError, subprocess.SubprocessError) as error:
        sys.exit(f"cannot install Helm: {error}")
