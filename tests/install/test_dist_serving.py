"""The packages of ``make dist`` and a git URL each install a working server. These tests download packages."""

import ssl
import sys
from pathlib import Path
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

from tests import ROOT
from tests.support.install.dist import COMPILED_WHEEL, PLAIN_WHEEL, SOURCE_ARCHIVE, built
from tests.support.install.installing import InstallCase, interpreters
from tests.support.programs import require
from tests.support.servers.launchers.command import CommandProcess
from tests.support.servers.launchers.processes import HANG_S

_OPTIONS = ("--data-dir=@D", "--listen-client-urls=https://127.0.0.1:@C", "--listen-peer-urls=https://127.0.0.1:@P")


class InstalledProcess(CommandProcess):
    """An installed ``twistedkv`` with default settings, which cannot import from the checkout."""

    is_warm = False

    def __init__(self, directory: Path, executable: Path) -> None:
        super().__init__(directory, _OPTIONS)
        self._executable = executable

    def _command(self) -> list[str]:
        return [str(self._executable), *self._arguments()]

    def _environment(self) -> dict[str, str]:
        return {name: text for name, text in super()._environment().items() if name != "PYTHONPATH"}


class ServingTests(InstallCase):
    def check(self, package: Path | str, *, is_compiled: bool = False, interpreter: str = sys.executable) -> None:
        """Install the package, put a key over mutual TLS, and read it after ``kill -9``."""
        self.make_environment(interpreter)
        self.pip("install", str(package))
        programs = Path(self.python).parent
        version = self.run_in(str(programs / "twistedkv"), "--version")
        self.assertEqual("(compiled)" in version, is_compiled, version)

        server = InstalledProcess(self.directory / "member", programs / "twistedkv")
        self.addCleanup(server.kill9)
        server.start()
        url, pki = f"https://{server.address}", server.directory / "data" / "pki"
        files = (f"--cacert={pki / 'ca.crt'}", f"--cert={pki / 'client.crt'}", f"--key={pki / 'client.key'}")
        tkv = (str(programs / "tkv"), f"--endpoints={url}", *files)
        self.assertEqual(self.run_in(*tkv, "put", "greeting", "hello"), "OK\n")
        self.assert_needs_certificate(url, pki)

        server.kill9()
        server.start()
        self.assertEqual(self.run_in(*tkv, "get", "greeting"), "greeting\nhello\n")

    def assert_needs_certificate(self, url: str, pki: Path) -> None:
        """The same request fails without the client's certificate, and succeeds with it."""
        context = ssl.create_default_context(cafile=pki / "ca.crt")
        opener = build_opener(ProxyHandler({}), HTTPSHandler(context=context))
        request = (f"{url}/v3/kv/range", b'{"key": "AA=="}', HANG_S)
        self.assertRaises(OSError, opener.open, *request)
        context.load_cert_chain(pki / "client.crt", pki / "client.key")
        opener.open(*request).close()

    def test_source_archive(self) -> None:
        """The source archive installs the plain build."""
        self.check(built(SOURCE_ARCHIVE))

    def test_plain_wheel(self) -> None:
        """The plain wheel installs the plain build."""
        self.check(built(PLAIN_WHEEL))

    def test_compiled_wheel(self) -> None:
        """The compiled wheel installs the compiled build, on the Python that its name says."""
        wheel = built(COMPILED_WHEEL)
        minor = int(wheel.name.split("-")[2].removeprefix("cp3"))
        found = interpreters()
        self.assertIn((3, minor), found, f"put python3.{minor} on the PATH")
        self.check(wheel, is_compiled=True, interpreter=found[3, minor])

    def test_git_url(self) -> None:
        """The last commit of the checkout installs the plain build."""
        require("git", package="git")
        self.check(f"git+{ROOT.as_uri()}")
