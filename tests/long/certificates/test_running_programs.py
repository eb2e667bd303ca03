"""Programs that have read their CA file only once keep working after ``tkv certs rotate-ca``, or are named by it."""

import shutil
import subprocess
import sys
from pathlib import Path

from tests.long.certificates.managedcase import ManagedCase, Member, certificates_in, files_in
from tests.support.etcd import etcd_binary
from tests.support.programs import require
from tests.support.security.pki import ensure_certificates, limit_path_length
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S

_ROTATE = ("certs", "rotate-ca")

# These programs read the CA file at their start. For each port on their input, they connect with their current
# certificate, and print one line.
_GRPCIO = """
import grpc, pathlib, sys
read = lambda name: pathlib.Path(sys.argv[1], name).read_bytes()
ca = read("ca.crt")
for port in sys.stdin:
    credentials = grpc.ssl_channel_credentials(ca, read("client.key"), read("client.crt"))
    with grpc.secure_channel(f"127.0.0.1:{int(port)}", credentials) as channel:
        channel.unary_unary("/etcdserverpb.Maintenance/Status")(b"", timeout=60)
    print("connected", flush=True)
"""
_STRICT_PYTHON = """
import ssl, sys, urllib.request
home = sys.argv[1]
context = ssl.create_default_context(cafile=home + "/ca.crt")
context.verify_flags |= ssl.VERIFY_X509_STRICT
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
for port in sys.stdin:
    context.load_cert_chain(home + "/client.crt", home + "/client.key")
    opener.open(f"https://127.0.0.1:{int(port)}/version", timeout=60).close()
    print("connected", flush=True)
"""
_NODE = """
const read = (name) => require("fs").readFileSync(`${process.argv[1]}/${name}`);
const ca = read("ca.crt");
require("readline").createInterface({input: process.stdin}).on("line", (port) => {
  const options = {ca, cert: read("client.crt"), key: read("client.key")};
  const session = require("http2").connect(`https://127.0.0.1:${port}`, options);
  session.setTimeout(60000, () => process.exit(1));
  session.request({":path": "/version"}).on("response", () => console.log("connected")).resume();
  session.on("connect", () => setImmediate(() => session.close()));
});
"""


class RunningProgramTests(ManagedCase):
    def run_program(self, *command: str | Path) -> subprocess.Popen[str]:
        program = subprocess.Popen(
            command, env=self.environment(), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self.addCleanup(program.communicate, timeout=HANG_S)
        self.addCleanup(program.kill)
        return program

    def check_connects(self, program: subprocess.Popen[str], member: Member) -> None:
        print(member.port, file=program.stdin, flush=True)
        self.assertEqual(program.stdout.readline(), "connected\n", program.args)

    def watch(self, files: Path, member: Member) -> subprocess.Popen[bytes]:
        """Start a Go program, and wait until it watches."""
        command = [etcd_binary("etcdctl", "3.7.4"), f"--endpoints={member.endpoint}", *files_in(files)]
        with (self.directory / "watched").open("wb") as output:
            program = subprocess.Popen([*command, "watch", "watched", "--rev=1"], stdout=output, stderr=output)
        self.addCleanup(program.wait, HANG_S)
        self.addCleanup(program.kill)
        self.check_watches(f"started-{program.pid}")
        return program

    def check_watches(self, value: str) -> None:
        self.admin("put", "watched", value)
        until(f"etcdctl sees {value}", lambda: value in (self.directory / "watched").read_text().split())

    def renew_and_reconnect(self, files: Path, member: Member) -> None:
        """Begin a replacement, renew a client's files, and end its connections."""
        until("clients get the new CA", lambda: "Step 2" in self.admin(*_ROTATE, "--timeout=1s", status=1))
        self.ask(files, "certs", "renew")
        member.kill9()
        member.start()

    def test_two_replacements(self) -> None:
        """Go, grpcio, Python, Node.js and curl verify a member that has restarted, and one that has joined later."""
        (first,) = self.found("a")
        shop, writer = self.login("shop"), self.start_writer()
        before = shutil.copytree(shop, self.directory / "before")
        self.watch(shop, first)
        programs = [
            self.run_program(sys.executable, "-c", _GRPCIO, shop),
            self.run_program(sys.executable, "-c", _STRICT_PYTHON, shop),
            self.run_program(require("node", package="nodejs"), "-e", _NODE, shop),
        ]
        for program in programs:
            self.check_connects(program, first)

        def check_all(member: Member) -> None:
            for program in programs:
                self.check_connects(program, member)
            curl = [
                require("curl", package="curl"),
                "--fail",
                "--silent",
                "--noproxy",
                "*",
                f"{member.endpoint}/version",
            ]
            files = ["--cacert", before / "ca.crt", "--cert", shop / "client.crt", "--key", shop / "client.key"]
            subprocess.run([*curl, *files], check=True, capture_output=True, timeout=HANG_S)

        for number in (1, 2):
            (old,) = certificates_in(first.pki / "ca.crt")
            self.renew_and_reconnect(shop, first)
            self.assertIn("can verify the members until", self.admin(*_ROTATE))
            self.wait_until_dropped(old, [writer])
            first.kill9()
            first.start()
            self.check_watches(f"after-{number}")
            check_all(first)
        self.assertEqual(self.admin("certs", "list").count("can verify the members until"), 2)
        self.ask(before, "--dial-timeout=2s", "get", "key", status=1)
        self.ask(self.login("late"), "put", "key", "value")
        joined = self.make("b", "--join", self.admin("member", "invite", "b", "--local").split()[-1])
        joined.start()
        check_all(joined)

    def test_ca_of_an_earlier_release(self) -> None:
        """The command names the Go program, and no other, until it is told of the restart."""
        member = self.make("a")
        limit_path_length(ensure_certificates(member.pki).ca, 0)
        member.start()
        shop, _ = self.login("shop"), self.start_writer()
        program = self.watch(shop, member)
        self.renew_and_reconnect(shop, member)
        self.check_watches("renewed")

        def awaited() -> str:
            return self.admin(*_ROTATE, "--timeout=3s", status=1).partition("still needed by")[2].splitlines()[0]

        until("only the Go program is waited for", lambda: "writer" not in awaited())
        self.assertIn("shop (Go program", awaited())
        program.kill()
        self.watch(shop, member)
        self.admin(*_ROTATE, "--restarted")
        member.kill9()
        member.start()
        self.check_watches("replaced")
