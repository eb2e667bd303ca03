"""``tkv curl`` with the real curl."""

import json
import shutil
import signal
import subprocess
import sys
from base64 import b64encode
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.programs import require
from tests.support.servers.launchers.processes import HANG_S, TLSFiles, TwistedkvProcess, free_ports

_PASSWORD = 'se"cr\\et: ä\t#'


class _Stub(ThreadingHTTPServer):
    """A server that answers each GET with one status, and notes its target."""

    def __init__(self, status: int, location: str) -> None:
        super().__init__(("127.0.0.1", 0), _StubHandler)
        self.status = status
        self.location = location
        self.targets: list[str] = []
        self.url = f"http://127.0.0.1:{self.server_port}"


class _StubHandler(BaseHTTPRequestHandler):
    server: _Stub

    def do_GET(self) -> None:
        self.server.targets.append(self.path)
        self.send_response(self.server.status)
        self.send_header("Location", self.server.location)
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        """Keep the output of the tests clean."""


class _Case(CommandCase):
    def setUp(self) -> None:
        super().setUp()
        require("curl", package="curl")

    def stub(self, status: int = 200, location: str = "") -> _Stub:
        stub = _Stub(status, location)
        Thread(target=stub.serve_forever, args=(0.01,), daemon=True).start()
        self.addCleanup(stub.server_close)
        self.addCleanup(stub.shutdown)
        return stub

    def open_stream(self, *options: str) -> subprocess.Popen[bytes]:
        """Start a stream into a pipe, and wait for its first event."""
        command = [sys.executable, "-m", "twistedkv.cli", *options, "curl", "-H", "Accept: text/event-stream", "/kv/"]
        process = self.enterContext(subprocess.Popen(command, env=self.environment(), stdout=subprocess.PIPE))
        self.addCleanup(process.kill)
        assert process.stdout is not None
        self.assertIn(b"event: ready\n", process.stdout)
        return process


class MemberTests(_Case):
    def test_requests(self) -> None:
        """Options, standard input, the exit status and signals pass through, and a path reaches its key."""
        (self.server,) = self.start(TwistedkvProcess)
        key = "/a/../{b,c}[1-2] #ä"
        done = self.run_command("curl", "-XPUT", "--data-binary", "@-", "-w", "%{http_code}", f"/kv/{key}", stdin="1\n")
        self.assertEqual((done.stdout, done.stderr), ("201", ""))
        self.assertEqual(self.tkv("get", key, "--print-value-only"), "1\n\n")
        saved = str(self.path("saved"))
        self.tkv("curl", "-o", saved, "--url", f"/kv/{key}")
        self.assertEqual(self.tkv("curl", "-T", saved, "/kv/copy", "--next", "/kv/copy"), "1\n")
        self.assertIn("404", self.refusal("curl", "--fail", "/kv/missing", status=22))
        stream = self.open_stream()
        stream.terminate()
        self.assertEqual(stream.wait(HANG_S), -signal.SIGTERM)

    def test_certificates(self) -> None:
        """The server is verified unless that is turned off, and a file's name may contain a colon."""
        (self.server,) = self.start(TwistedkvProcess)
        assert self.server.tls is not None
        other_ca = f"--cacert={TLSFiles.make(self.directory / 'other').ca}"
        self.run_command(other_ca, "curl", "/health", status=60)
        self.assertIn("true", self.tkv(other_ca, "--insecure-skip-tls-verify", "curl", "/health"))
        self.assertIn("true", self.tkv(other_ca, "curl", "--cacert", str(self.server.tls.ca), "/health"))
        copy = shutil.copy(self.server.tls.client_cert, self.path("a:b\\c.crt"))
        self.assertIn("true", self.tkv(f"--cert={copy}", "curl", "/health"))
        dead = f"https://127.0.0.1:{free_ports(1)[0]}"
        self.assertIn("true", self.tkv(f"--endpoints={dead},{self.server.endpoint}", "curl", "/health"))

    def test_password(self) -> None:
        """The user's password works for the HTTP API and for the gateway, and is not on curl's command line."""
        (self.server,) = self.start(TwistedkvProcess, plaintext=True, options=["--bcrypt-cost=4"])
        self.put_all({"a": "1"})
        login = ("--user=root", f"--password={_PASSWORD}")
        gateway = ("curl", "--fail", "/v3/kv/range", "-d", '{"key": "YQ=="}')
        self.tkv(*login, *gateway)  # authentication is still disabled
        self.tkv("user", "add", "root", f"--new-user-password={_PASSWORD}")
        self.tkv("auth", "enable")
        self.assertIn("login-required", self.tkv("curl", "/kv/a"))
        self.assertEqual(self.tkv(*login, "curl", "/kv/a", "--next", "/kv/a"), "11")
        self.assertEqual(json.loads(self.tkv(*login, *gateway))["count"], "1")
        self.assertIn("login-required", self.tkv(*login, "curl", "--user", "root:wrong", "/kv/a"))
        process = Path("/proc", str(self.open_stream(*login).pid))
        self.assertEqual((process / "comm").read_text(), "curl\n")
        visible = (process / "cmdline").read_bytes() + (process / "environ").read_bytes()
        for secret in (_PASSWORD.encode(), b64encode(f"root:{_PASSWORD}".encode())):
            self.assertNotIn(secret, visible)

    def test_unix_socket(self) -> None:
        """A member can be reached by its socket."""
        url = f"unix://{self.directory}/kv.sock"
        server = TwistedkvProcess(self.directory / "member")
        server.options = (f"--listen-client-urls={server.endpoint},{url}",)
        self.addCleanup(server.kill9)
        server.start()
        self.tkv(f"--endpoints={url}", "curl", "--fail", "-X", "PUT", "-d", "1", "/kv/a")
        self.assertEqual(self.tkv(f"--endpoints={server.endpoint}", "curl", "/kv/a"), "1")


class ChoiceTests(_Case):
    def test_several_endpoints(self) -> None:
        """The first that is ready gets the request. If none is, the first that answers can say why."""
        dead, standby, ready = f"http://127.0.0.1:{free_ports(1)[0]}", self.stub(503), self.stub()
        self.tkv(f"--endpoints={dead},{standby.url},{ready.url}", "curl", "/kv/a")
        self.assertEqual((standby.targets, ready.targets), (["/readyz"], ["/readyz", "/kv/a"]))
        self.assertEqual(self.tkv(f"--endpoints={dead},{standby.url}", "curl", "-w", "%{http_code}", "/kv/a"), "503")

    def test_requests_reach_no_other_host(self) -> None:
        """Neither a proxy, nor a redirection, nor a URL in a file takes a request to another server."""
        other = self.stub()
        server = self.stub(307, f"{other.url}/moved")
        login = (f"--endpoints={server.url}", "--user=ann:secret", "curl")
        self.path(".curlrc").write_text(f'proxy = "{other.url}"\n')
        self.run_command(*login, "/kv/a", http_proxy=other.url, no_proxy="", NO_PROXY="")
        self.run_command(*login, "--config", "-", stdin=f'url = "{other.url}/named"\n')
        self.run_command(*login, "--location-trusted", "--max-redirs", "1", "/kv/b", status=47)
        self.refusal(*login, f"{other.url}/kv/a", status=128)
        self.assertEqual((server.targets, other.targets), (["/kv/a", "/named", "/kv/b", "/moved"], []))

    def test_configuration_file(self) -> None:
        """curl reads the user's .curlrc, unless the first option is -q."""
        command = (f"--endpoints={self.stub().url}", "curl")
        self.path(".curlrc").write_text("write-out = read\n")
        self.assertEqual([self.tkv(*command, "/a"), self.tkv(*command, "-q", "/a")], ["read", ""])

    def test_no_server(self) -> None:
        """Without a server, the status is curl's for that. Commands without a path need no server."""
        dead = f"127.0.0.1:{free_ports(1)[0]}"
        self.assertIn("curl: (7)", self.refusal(f"--endpoints=http://{dead}", "curl", "/kv/a", status=7))
        self.assertIn(dead, self.refusal(f"--endpoints={dead}", "--dial-timeout=1ms", "curl", "/kv/a", status=7))
        self.assertIn("libcurl", self.tkv(f"--endpoints={dead}", "curl", "--version"))
        self.assertIn("tkv curl", self.tkv("curl", "--help"))

    def test_no_curl(self) -> None:
        """Without curl, the error says what to install."""
        self.assertIn("install", self.run_command("curl", "/kv/a", status=127, PATH=str(self.home)).stderr)
