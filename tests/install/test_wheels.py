"""Only an Intel Mac needs a compiler for the dependencies. These tests query the package index.

uv resolves the dependencies, because ``pip --platform`` evaluates markers for the machine that it runs on.
"""

import sys

from tests import ROOT
from tests.support.install.installing import InstallCase

_PYPROJECT = ROOT / "pyproject.toml"
_PYTHON = (ROOT / ".python-version").read_text().strip()
# The packages that lack a wheel on each platform. Without a compiler, they install an implementation in Python.
_PLATFORMS = {
    "x86_64-unknown-linux-gnu": (),
    "aarch64-unknown-linux-gnu": (),
    "x86_64-unknown-linux-musl": ("google-crc32c", "zope-interface"),
    "aarch64-unknown-linux-musl": ("google-crc32c", "zope-interface"),
    "aarch64-apple-darwin": (),
    "x86_64-pc-windows-msvc": (),
}


class WheelTests(InstallCase):
    def setUp(self):
        super().setUp()
        self.make_environment(sys.executable)
        self.pip("install", f"--group={_PYPROJECT}:lock")

    def resolve(self, platform, *flags):
        command = ("venv/bin/uv", "pip", "compile", "--quiet", "--no-header", "--no-annotate", "--no-python-downloads")
        target = (f"--python-platform={platform}", f"--python-version={_PYTHON}", "--cache-dir=cache")
        return self.run_in(*command, *target, *flags, str(_PYPROJECT)).split()

    def assert_has_wheels(self, platform, exceptions):
        """pip prefers the source of the latest version to the wheel of an earlier one."""
        latest = self.resolve(platform)
        names = {pin.partition("==")[0] for pin in latest}.difference(exceptions)
        self.assertIn("twisted", names)
        binary = self.resolve(platform, *(f"--only-binary={name}" for name in names))
        self.assertEqual(binary, latest, platform)

    def test_latest_versions_have_wheels(self):
        for platform, exceptions in _PLATFORMS.items():
            self.assert_has_wheels(platform, exceptions)

    def test_intel_mac_compiles_only_what_the_manual_names(self):
        self.assert_has_wheels("x86_64-apple-darwin", ("bcrypt", "cryptography"))

    def test_packages_without_a_wheel_need_no_compiler(self):
        pip = ("env", "CC=no-such-compiler", sys.executable, "-m", "pip", "--python", self.python)
        for name in set().union(*_PLATFORMS.values()):
            self.run_in(*pip, "install", "--no-cache-dir", f"--no-binary={name}", name)
