"""Other people's client libraries get the same results from twistedkv as from etcd.

Each scenario is a program in ``tests/support/clients/guests``, and its output is compared.
"""

import os
import subprocess
import sys
from collections.abc import Sequence

from tests import ROOT
from tests.support.clients.node import node_modules
from tests.support.programs import require
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import (
    HANG_S,
    Etcd37Process,
    EtcdProcess,
    ServerProcess,
    TwistedkvProcess,
)

_GUESTS = ROOT / "tests/support/clients/guests"
# In the requests library, these variables override the CA that the caller specifies.
_CA_OVERRIDES = ("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE")


class GuestTests(ServerCase):
    """One test for each library."""

    def compare(
        self,
        servers: Sequence[ServerProcess],
        command: Sequence[str],
        steps: int,
        host: str = "127.0.0.1",
        **environment: str,
    ) -> None:
        """Run a program against each server, and check that both runs succeed with the same output and this number of
        steps."""
        said = []
        clean = {name: text for name, text in os.environ.items() if name not in _CA_OVERRIDES}
        for server in servers:
            arguments = [host, str(server.port)]
            if server.tls:
                files = (server.tls.ca, server.tls.client_cert, server.tls.client_key)
                arguments += [str(each) for each in files]
            done = subprocess.run(
                [*command, *arguments],
                env={**clean, **environment},
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=HANG_S,
                check=False,
            )
            self.assertEqual(done.returncode, 0, f"{server.label}: {done.stdout}{done.stderr}")
            said.append(done.stdout.splitlines())
        self.assertEqual(said[1:], [said[0]] * (len(said) - 1))
        self.assertEqual(len(said[0]), steps)

    def python(self, guest: str) -> list[str]:
        """Return the command for a program written in Python."""
        return [sys.executable, str(_GUESTS / f"{guest}.py")]

    def test_aetcd(self) -> None:
        """aetcd gets, puts, watches, leases and locks, with our protobuf messages loaded in the same process."""
        self.compare(
            self.start(EtcdProcess, TwistedkvProcess, plaintext=True),
            self.python("aetcd_guest"),
            13,
            PYTHONPATH=str(ROOT),
        )

    def test_etcd3gw(self) -> None:
        """etcd3gw does the same over the JSON gateway and TLS, as with etcd 3.5 and 3.7."""
        servers = self.start(EtcdProcess, Etcd37Process, TwistedkvProcess)
        self.compare(servers, self.python("etcd3gw_guest"), 15)

    def test_stubs_of_our_proto_files(self) -> None:
        """grpcio works with stubs generated from our .proto files, in a process without the rest of our package."""
        stubs = self.directory / "stubs"
        stubs.mkdir()
        sources = sorted(str(each) for each in (ROOT / "twistedkv" / "pb").glob("*.proto"))
        protoc = [sys.executable, "-m", "grpc_tools.protoc", f"-I{ROOT}", f"--python_out={stubs}"]
        subprocess.run([*protoc, f"--grpc_python_out={stubs}", *sources], check=True, timeout=HANG_S)
        for package in (stubs / "twistedkv", stubs / "twistedkv" / "pb"):  # else an installed twistedkv comes first
            (package / "__init__.py").touch()
        self.compare(self.start(EtcdProcess, TwistedkvProcess), self.python("stubs_guest"), 10, PYTHONPATH=str(stubs))

    def test_etcd3_of_node(self) -> None:
        """Node's etcd3 does the same, over grpc-js."""
        self.compare(
            self.start(EtcdProcess, TwistedkvProcess),
            [require("node", package="nodejs"), str(_GUESTS / "etcd3_guest.js")],
            12,
            host="localhost",  # grpc-js sends the host as the TLS server name, and Node.js refuses an IP address there.
            NODE_PATH=str(node_modules()),
        )
