"""Other people's tools read /openapi.json from a real member, and the member does what that document says."""

import os
import subprocess
from pathlib import Path

from tests import ROOT
from tests.support.openapi import python_with_tools
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess
from tests.support.servers.launchers.production import AUTHENTICATION
from twistedkv.pb import rpc_pb2 as pb

_DESCRIPTION = ROOT / "twistedkv/api/rest/openapi.json"
_GUEST = ROOT / "tests/support/clients/guests/openapi_guest.py"
_ENVIRONMENT = {
    "PYTHONHASHSEED": "0",
    "PYTHONUTF8": "1",
    "SCHEMATHESIS_HOOKS": str(ROOT / "tests/support/openapi/hooks.py"),
}
# This also lengthens the shortest TTL and the time limit of requests, so that a pause of the machine causes no 503.
_PATIENT = ("--election-timeout", "50000")
_SCALE = int(os.environ.get("TWISTEDKV_SCALE", "1"))
_EXAMPLES = 10 * _SCALE  # The number of examples for each operation.
_TOOL_TIMEOUT_S = 900 * _SCALE


class OpenAPITests(ServerCase):
    """One test for each tool."""

    not_preset = (AUTHENTICATION,)

    def run_tool(self, *arguments: str | Path) -> str:
        """Run the tools' Python in the test's directory, check that it succeeds, and return its output."""
        done = subprocess.run(
            [python_with_tools(), *arguments],
            cwd=self.directory,
            env={**_ENVIRONMENT, "PYTHONPATH": str(self.directory)},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=_TOOL_TIMEOUT_S,
            check=False,
        )
        self.assertEqual(done.returncode, 0, done.stdout)
        return done.stdout

    def enable_authentication(self, server: ServerProcess) -> None:
        client = self.client(server)
        for request in (
            pb.AuthRoleAddRequest(name="root"),
            pb.AuthUserAddRequest(name="root", password="pw"),
            pb.AuthUserGrantRoleRequest(user="root", role="root"),
            pb.AuthEnableRequest(),
        ):
            self.assertEqual(client.call(request).code, 0)

    def schemathesis(self, server: ServerProcess, *options: str) -> None:
        """Run all checks. Nothing depends on how fast the machine is."""
        self.run_tool(
            *("-m", "schemathesis.cli", "--config-file", ROOT / "schemathesis.toml"),
            *("run", f"{server.endpoint}/openapi.json", "--checks=all", "--seed=1", f"--max-examples={_EXAMPLES}"),
            *("--request-timeout=120", "--suppress-health-check=all", "--generation-database=none", *options),
        )

    def test_valid(self) -> None:
        """The document is valid OpenAPI 3.1."""
        self.run_tool("-m", "openapi_spec_validator", "--schema=3.1", _DESCRIPTION)

    def test_schemathesis(self) -> None:
        """Schemathesis finds nothing in any of its phases."""
        (server,) = self.start(TwistedkvProcess, options=_PATIENT, plaintext=True)
        self.schemathesis(server, "--phases=examples,coverage,fuzzing,stateful")

    def test_schemathesis_without_credentials(self) -> None:
        """The refusals of a member with authentication are as the document says."""
        (server,) = self.start(TwistedkvProcess, options=_PATIENT, plaintext=True)
        self.enable_authentication(server)
        self.schemathesis(server, "--phases=examples")

    def test_generated_client(self) -> None:
        """openapi-python-client understands all of the document, and its client works with TLS and a password."""
        (server,) = self.start(TwistedkvProcess, options=_PATIENT)
        self.enable_authentication(server)
        (self.directory / "generator.json").write_text('{"post_hooks": []}')  # they only format the code
        self.run_tool(
            *("-m", "openapi_python_client", "generate", "--path", _DESCRIPTION, "--config=generator.json"),
            *("--meta=none", "--output-path=generated", "--fail-on-warning"),
        )
        output = self.run_tool(_GUEST, server.endpoint, server.tls.ca, server.tls.client_cert, server.tls.client_key)
        self.assertEqual(output.split()[-1], "errors")  # its last step
