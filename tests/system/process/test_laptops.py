"""What works on macOS and on Windows, in processes that imitate them."""

import signal
from pathlib import Path

from tests import ROOT
from tests.support.programs import require
from tests.support.servers.cases.laptop import CLIENT_PROGRAM, SERVER, TKV, LaptopCase
from tests.support.servers.cases.localcluster import TIMEOUT_S
from tests.support.servers.launchers.cluster import until

_IMPORT = "import importlib, sys; [importlib.import_module(name) for name in sys.argv[1:]]"
_FIND = """
import sys
from twistedkv.client.config.certificates import certificates_for
print(certificates_for(int(sys.argv[1])))
"""
_ON_PROACTOR = """
import asyncio, types
from twistedkv.client import Client

class Loop(asyncio.ProactorEventLoop):  # with a proactor that does nothing
    def _loop_self_reading(self):
        pass

async def main():
    try:
        await Client("http://127.0.0.1:1").get("key")
    except RuntimeError as error:
        print(error)

proactor = types.SimpleNamespace(set_loop=lambda loop: None, select=lambda timeout: [], close=lambda: None)
Loop(proactor).run_until_complete(main())
"""
_OVERWRITE = """
from pathlib import Path
from twistedkv.files.private import overwrite_file
overwrite_file(Path("file"), b"new")
"""


def modules_in(package: str) -> list[str]:
    paths = (path.relative_to(ROOT).with_suffix("") for path in (ROOT / package).rglob("[a-z]*.py"))
    return sorted(".".join(path.parts) for path in paths)


class MacOSTests(LaptopCase):
    def test_imports(self) -> None:
        """Every module can be imported."""
        self.python("darwin", "-c", _IMPORT, *modules_in("twistedkv"))

    def test_client(self) -> None:
        """Both clients find the server's certificates, and work."""
        self.serve()
        self.assertEqual(self.python("darwin", "-c", CLIENT_PROGRAM, TWISTEDKVCTL_ENDPOINTS=self.url), "done\n")

    def test_certificates_of_the_running_server(self) -> None:
        """A second server that fails on the port does not hide the certificates. A killed server's are not used."""
        server = self.serve()
        self.python("darwin", *SERVER, "--data-dir=other", f"--listen-client-urls={self.url}", status=2)
        self.assertIn(
            str(self.directory / "data/pki/client.key"), self.python("darwin", "-c", _FIND, str(self.first_port))
        )
        server.process.kill()
        server.process.wait()
        self.assertEqual(self.python("darwin", "-c", _FIND, str(self.first_port)), "None\n")

    def test_metrics(self) -> None:
        """``tkv curl`` passes a password to curl, and /metrics counts the open files."""
        require("curl", package="curl")
        self.serve()
        self.assertRegex(self.tkv("curl", "--fail", "/metrics"), r"(?m)^os_fd_used [1-9]")
        self.tkv("user", "add", "root:secret")
        self.tkv("user", "grant-role", "root", "root")
        self.tkv("auth", "enable")
        self.tkv("--user=root:secret", "put", "key", "value")
        self.assertEqual(self.tkv("--user=root:secret", "curl", "--fail", "/kv/key"), "value")

    def test_backup_and_restore(self) -> None:
        """A server writes backups, from which another is restored."""
        backups = self.directory / "backups"
        backups.mkdir()
        server = self.serve(f"--backup-dir={backups}")
        until("there is an automatic backup", lambda: any(backups.glob("*.db")))
        self.tkv("put", "key", "value")
        self.tkv("snapshot", "save", "saved.db")
        self.tkv("snapshot", "status", "saved.db")
        self.end(server.process)
        (self.directory / "data").rename(self.directory / "lost")
        self.python("darwin", *TKV, "snapshot", "restore", str(backups), "--data-dir=data")
        self.serve()
        self.assertEqual(self.tkv("get", "key", "--print-value-only"), "value\n")

    def test_cluster(self) -> None:
        """``tkv cluster`` reports a member that ends, and also stops one that the user has restarted."""
        cluster = self.spawn(*self.command("darwin", *TKV, "cluster", f"--port={self.first_port}"))
        kill, script = cluster.until(r"^  (kill -9 \d+)  # m2; then  (.*)$").groups()
        self.url = f"https://127.0.0.1:{self.first_port}"
        self.assertEqual(self.tkv("put", "key", "value"), "OK\n")
        self.shell(kill)
        cluster.until("^m2 ended")
        log = Path(self.directory, script).with_name("log")
        log.unlink()
        restarted = self.spawn(*self.command("darwin")[:-1], script)
        until("m2 serves", lambda: log.exists() and "ready to serve" in log.read_text())
        cluster.process.send_signal(signal.SIGTERM)
        self.assertEqual([started.process.wait(TIMEOUT_S) for started in (cluster, restarted)], [0, 0])


class WindowsTests(LaptopCase):
    def test_imports(self) -> None:
        """Every module of the client can be imported."""
        self.python("win32", "-c", _IMPORT, *modules_in("twistedkv/client"))

    def test_pytest(self) -> None:
        """The plugin does not disturb tests that do not use it."""
        (self.directory / "test_other.py").write_text("def test_other(): pass")
        options = ("-p", "twistedkv.testing.plugin", "-p", "no:faulthandler", "--capture=sys", "test_other.py")
        self.assertIn("1 passed", self.python("win32", "-m", "pytest", *options, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1"))

    def test_profile_and_renewal(self) -> None:
        """A profile is read although Windows reports that everybody may do so, and its certificate is renewed."""
        self.serve()
        self.log_in_on_windows()
        self.tkv("auth", "enable")
        home = self.directory / "win32" / "twistedkv"
        (home / "profiles.json").chmod(0o666)
        (certificate,) = home.rglob("client.crt")
        before = certificate.read_bytes()
        self.python("win32", *TKV, "certs", "renew", "--force")
        self.assertNotEqual(certificate.read_bytes(), before)
        self.assertEqual(self.python("win32", "-c", CLIENT_PROGRAM), "done\n")
        self.assertEqual(self.python("win32", *TKV, "get", "laptop", "--print-value-only"), "done\n")

    def test_file_that_is_open(self) -> None:
        """Windows cannot replace such a file, so a renewal overwrites it."""
        (self.directory / "file").write_text("the old content")
        self.python("win32", "-c", _OVERWRITE)
        self.assertEqual((self.directory / "file").read_text(), "new")

    def test_default_event_loop(self) -> None:
        """The error names the loop to use instead."""
        self.assertIn("loop_factory=asyncio.SelectorEventLoop", self.python("win32", "-c", _ON_PROACTOR))

    def test_what_cannot_work(self) -> None:
        """The server, and commands that need Unix, say so without a traceback."""
        self.assertIn("WSL", self.python("win32", *SERVER, status=2))
        for command in ("cluster", "lock door"):
            self.assertIn("WSL", self.python("win32", *TKV, *command.split(), status=1))
