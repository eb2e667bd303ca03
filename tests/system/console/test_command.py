"""The command ``ui``: what it needs, how it opens a browser, and what its server answers."""

import json
import subprocess
import sys
from base64 import b64encode
from http.client import HTTPConnection
from typing import Any, Final
from urllib.parse import urlsplit

from tests.support.servers.cases.console import PASSWORD, ConsoleCase
from tests.support.servers.launchers.processes import free_ports
from tests.support.servers.launchers.production import AUTHENTICATION
from twistedkv.console.site import PROOF
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.keys import FROM_KEY, prefix_range

FETCH: Final = """
import sys, urllib.request
print("opened", urllib.request.urlopen(sys.argv[1], timeout=20).geturl(), flush=True)
"""


class CommandTests(ConsoleCase):
    not_preset = (AUTHENTICATION,)

    def start_command(self, *options: str, **environment: str) -> subprocess.Popen[str]:
        """Run ``ui``, and return its process."""
        command = [sys.executable, "-m", "twistedkv.cli", "ui", *options]
        pipe = subprocess.PIPE
        return subprocess.Popen(
            command, stdout=pipe, stderr=pipe, text=True, env=self.environment() | environment, cwd=self.home
        )

    def test_no_server(self) -> None:
        """The command says if no server is listening, and which port is in use."""
        (port,) = free_ports(1)
        refused = self.refusal("ui", "--no-open", "--endpoints", f"127.0.0.1:{port}", "--command-timeout", "1s")
        self.assertIn("no server is listening there", refused)
        self.start_server()
        refused = self.refusal("ui", "--no-open", "--port", self.server.address.rpartition(":")[2])
        self.assertIn("Address already in use\nHint: choose another --port", refused)

    def test_user(self) -> None:
        """The command says if the password is wrong. It does not need any permission."""
        self.start_server()
        self.add_users(anna=[])
        self.assertIn("authentication failed", self.refusal("ui", "--no-open", "--user", "anna:x", status=2))
        with self.start_command("--no-open", "--user", f"anna:{PASSWORD}") as console:
            assert console.stdout is not None
            self.assertIn("/ui/?token=", console.stdout.readline())
            console.terminate()

    def test_no_browser(self) -> None:
        """Without a screen, for example over SSH, the command says how to open the page on another machine."""
        self.start_server()
        with self.start_command(DISPLAY="", WAYLAND_DISPLAY="") as console:
            assert console.stdout is not None
            assert console.stderr is not None
            port = urlsplit(console.stdout.readline()).port
            self.assertIn(f"`ssh -L {port}:127.0.0.1:{port} HOST`", console.stderr.readline())
            console.terminate()

    def test_slow_browser(self) -> None:
        """The page is served while the command that starts the browser is still running."""
        self.start_server()
        script = self.path("browser.py")
        script.write_text(FETCH)
        with self.start_command(DISPLAY=":0", BROWSER=f"{sys.executable} {script} %s") as console:
            assert console.stdout is not None
            page = console.stdout.readline().partition("?")[0]
            self.assertEqual(console.stdout.readline(), f"opened {page}\n")
            console.terminate()


class ServerTests(ConsoleCase):
    def connect(self, *options: str) -> None:
        """Run ``ui``, and exchange the token in its address for a cookie."""
        address = urlsplit(self.start_console(*options))
        self.connection = HTTPConnection(address.netloc)
        self.addCleanup(self.connection.close)
        self.connection.request("GET", f"/ui/?{address.query}")
        with self.connection.getresponse() as response:
            self.cookie = response.headers["Set-Cookie"].partition(";")[0]

    def ask(self, name: str, **parameters: str | bytes) -> tuple[int, Any]:
        """Send a request as the page does, and return the status and the answer."""
        body = json.dumps(parameters, default=lambda data: b64encode(data).decode())
        self.connection.request("POST", f"/ui/{name}", body, {"Cookie": self.cookie, PROOF: "1"})
        response = self.connection.getresponse()
        return response.status, json.load(response)

    def test_hosts(self) -> None:
        """The page can only be opened by a name of this machine, but on any port, because ports can be forwarded."""
        self.start_server()
        self.connect()
        for host, status in (("127.0.0.1", 200), ("localhost:1", 200), ("example.org", 421)):
            self.connection.request("GET", "/ui/", headers={"Host": host})
            response = self.connection.getresponse()
            response.read()
            self.assertEqual(response.status, status, host)

    def test_large_values(self) -> None:
        """The cluster's limit for values applies, and its refusal reaches the page."""
        self.start_server()
        self.connect()
        self.assertEqual(self.ask("v3/kv/put", key=b"a", value=bytes(1_500_000))[0], 200)
        status, answer = self.ask("v3/kv/put", key=b"a", value=bytes(1_600_000))
        self.assertEqual(status, 400)
        self.assertIn("--max-request-bytes", answer["message"])

    def test_access(self) -> None:
        """The console answers as the server decides: with bytes, open ends, and ranges that only suffice together."""
        self.start_server(plaintext=True)
        self.add_users(
            alice=[
                Permission(permType=Permission.READ, key=b"a", range_end=b"c"),
                Permission(permType=Permission.READWRITE, key=b"c", range_end=b"e"),
                Permission(permType=Permission.WRITE, key=b"e\xff", range_end=b"f"),
                Permission(permType=Permission.READ, key=b"k"),
                Permission(permType=Permission.READWRITE, key=b"x\x00\xff", range_end=FROM_KEY),
            ]
        )
        self.connect("--user", f"root:{PASSWORD}")
        self.act_as("alice")
        names = b"a b c d e e\xff e\xff\xff k k\x00 x x\x00\xff y \xff".split()
        for key, end in [*((name, b"") for name in names), *map(prefix_range, (b"", *names)), (b"a", b"e")]:
            _, answer = self.ask("access", user="alice", key=key, rangeEnd=end)
            for verb, request in (("read", pb.RangeRequest), ("write", pb.DeleteRangeRequest)):
                permitted = self.kv.call(request(key=key, range_end=end)).code == 0
                self.assertEqual(answer[verb]["isAllowed"], permitted, (verb, key, end))
