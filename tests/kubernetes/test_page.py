"""The commands in ``docs/kubernetes.md`` work as printed, except for ports and the database."""

import os
import re
import subprocess
import sys
from pathlib import Path

from tests import ROOT
from tests.kubernetes.programs import program
from tests.support.manual.documentation import blocks
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.cases.localcluster import six_ports
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import Server
from tests.support.servers.launchers.processes import HANG_S, free_ports

_PAGE = (ROOT / "docs" / "kubernetes.md").read_text()
_MEMBER, _LOGIN, _API_SERVER, _KUBECTL = (
    block.code.rstrip() for block in blocks(_PAGE) if block.is_commands and not block.excluded
)
_IN_POSTGRESQL, _THREE_MEMBERS = re.findall(r"^\| .* \| `((?:twistedkv|tkv) .*?)` \|", _PAGE, re.MULTILINE)
(_KUBEADM,) = re.findall(r"^```yaml\n(.*?)^```$", _PAGE, re.DOTALL | re.MULTILINE)
(_THREE_ENDPOINTS,) = re.findall(r"`(https://[^`]*,[^`]*)`", _PAGE)


class PageTests(ServerCase):
    """Each test starts a store and an API server, and creates an object with ``kubectl``."""

    def run_in_background(self, command: str) -> None:
        """Run a command until the end of the test."""
        with (self.directory / "log").open("ab") as log:
            process = subprocess.Popen(
                ["sh", "-c", f"exec {command}"],
                cwd=self.directory,
                env=self.environment(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self.addCleanup(process.wait, HANG_S)
        self.addCleanup(process.terminate)

    def environment(self) -> dict[str, str]:
        """Our environment, with the programs of the page on the path, and a place for the profile of ``tkv login``."""
        programs = [Path(sys.executable), program("kube-apiserver"), program("kubectl")]
        path = [str(each.parent) for each in programs]
        return {
            **os.environ,
            "PATH": os.pathsep.join([*path, os.environ["PATH"]]),
            "XDG_CONFIG_HOME": str(self.directory / "config"),
        }

    def run_to_end(self, command: str) -> subprocess.CompletedProcess[bytes]:
        """Run commands until one fails."""
        return subprocess.run(
            ["sh", "-ec", command], cwd=self.directory, env=self.environment(), capture_output=True, check=False
        )

    def invite(self, endpoint: str) -> None:
        """Get the certificate of the API server from this member."""
        tkv = f"tkv --endpoints={endpoint}"
        until("the member serves", lambda: self.run_to_end(f"{tkv} endpoint health").returncode == 0)
        login = self.run_to_end(_LOGIN.replace("tkv user", f"{tkv} user"))
        self.assertEqual(login.returncode, 0, login.stderr)

    def create_an_object(self, endpoints: str, pki: str) -> None:
        """Run the API server and ``kubectl`` with this store."""
        (port,) = free_ports(1)
        server, client = (
            command.replace("=kv/", f"={pki}/").replace("6443", str(port)) for command in (_API_SERVER, _KUBECTL)
        )
        until("the certificates exist", (self.directory / pki / "client.key").exists)
        self.run_in_background(f"{server.replace('https://127.0.0.1:2379', endpoints)} --secure-port={port}")
        until("the object is created", lambda: self.run_to_end(client).stdout == b"namespace/greetings created\n")

    def run_member(self, command: str) -> None:
        """Start this member, and create an object in it."""
        port, peer_port = free_ports(2)
        endpoint = f"https://127.0.0.1:{port}"
        urls = f"--listen-client-urls={endpoint} --listen-peer-urls=https://127.0.0.1:{peer_port}"
        self.run_in_background(f"{command} {urls}")
        self.invite(endpoint)
        self.create_an_object(endpoint, "kv")

    def test_one_member(self) -> None:
        """A member on SQLite."""
        self.run_member(_MEMBER)

    def test_postgresql(self) -> None:
        """A member that keeps everything in PostgreSQL."""
        database = Server()
        self.addCleanup(database.remove)
        url = database.url.set(drivername="postgresql").render_as_string(hide_password=False)
        self.run_member(re.sub(r"postgresql://\S+", f"'{url}'", _IN_POSTGRESQL))

    def test_three_members(self) -> None:
        """The local cluster."""
        port = six_ports()
        endpoints = _THREE_ENDPOINTS
        for number, usual in enumerate(re.findall(r"\d+(?=,|$)", endpoints)):
            endpoints = endpoints.replace(f":{usual}", f":{port + 2 * number}")
        self.run_in_background(f"{_THREE_MEMBERS} --port={port}")
        self.create_an_object(endpoints, "data-cluster/pki")

    def test_kubeadm(self) -> None:
        """``kubeadm`` accepts the configuration. It names a version, or kubeadm would look for one on the internet."""
        self.assertIn("kubernetesVersion: v", _KUBEADM)
        path = self.directory / "kubeadm.yaml"
        path.write_text(_KUBEADM)
        done = subprocess.run(
            [program("kubeadm"), "config", "validate", "--config", path], capture_output=True, text=True, check=False
        )
        self.assertEqual((done.returncode, done.stdout, done.stderr), (0, "ok\n", ""))
