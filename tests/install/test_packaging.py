"""The package can be installed, is found by twistd, and can be uninstalled. These tests download packages."""

import atexit
import contextlib  # trial takes a name `suppress` in a module for its own
import json
import os
import shutil
import subprocess
import sys
import tempfile
from functools import cache
from pathlib import Path

import twistedkv
from tests import ROOT
from tests.support.install.installing import InstallCase, interpreters
from tests.support.manual.documentation import DocumentationCase
from tests.support.manual.pluginpage import copy_plugin
from tools.lowest import CONSTRAINTS, DECLARED, PROJECT

_PACKAGES = "venv/lib/*/site-packages"
_RUN_TWISTD = "from twisted.scripts.twistd import run; run()"


@cache
def built_wheel() -> str:
    """The path of a wheel, built once. ``pip install .`` would install the build tools each time."""
    directory = tempfile.TemporaryDirectory(prefix="twistedkv-wheel-")
    atexit.register(directory.cleanup)
    build = (sys.executable, "-m", "pip", "--quiet", "wheel", "--no-deps", str(ROOT))
    subprocess.run(build, cwd=directory.name, check=True)
    (wheel,) = Path(directory.name).glob("*.whl")
    return str(wheel)


class InstallTests(InstallCase):
    def check(self, *install: str) -> None:
        """Install, look for the plugin, uninstall, and look again."""
        self.pip("install", *install, str(ROOT))
        plugins = self.directory.glob(f"{_PACKAGES}/twisted/plugins/__init__.py")
        self.assertEqual(len(list(plugins)), 1)  # Twisted's own
        with_plugin = self.run_in(self.python, "-c", _RUN_TWISTD, "--help")
        self.assertIn("twistedkv", with_plugin)
        self.assertNotIn("Traceback", with_plugin)
        options = self.run_in(str(self.directory / "venv" / "bin" / "twistd"), "twistedkv", "--help")
        self.assertIn("--listen-client-urls", options)
        version = self.run_in(str(self.directory / "venv" / "bin" / "twistedkvctl"), "version")
        self.assertIn(f"version: {twistedkv.__version__}\n", version)
        self.assertIn("tkv cluster", self.run_in(str(self.directory / "venv" / "bin" / "tkv"), "help", "tutorial"))
        self.assertIn("1.5.0", self.run_in(str(self.directory / "venv" / "bin" / "tkv"), "help", "changelog"))
        self.assertIn(f"twistedkv-{twistedkv.__version__}.dist-info", os.listdir(next(self.directory.glob(_PACKAGES))))
        self.pip("uninstall", "--yes", "twistedkv")
        without = self.run_in(self.python, "-c", _RUN_TWISTD, "--help")
        self.assertIn("A modern", without)  # twisted.web's plugin is still there
        self.assertNotIn("twistedkv", without)
        self.assertNotIn("Traceback", without)
        self.assertEqual(list(self.directory.glob("venv/**/*twistedkv*")), [])

    def test_installs_and_uninstalls(self) -> None:
        """After ``pip install .`` and ``pip install -e .``, ``twistd twistedkv`` works, until ``pip uninstall``."""
        self.make_environment(sys.executable)
        self.check()
        self.check("--editable")


class CompiledTests(InstallCase):
    def setUp(self) -> None:
        super().setUp()
        self.make_environment(sys.executable)

    def install(self, *variables: str) -> str:
        """Install the checkout with these variables, and return what ``twistedkv --version`` says."""
        self.run_in("env", *variables, sys.executable, "-m", "pip", "--python", self.python, "install", str(ROOT))
        return self.run_in(str(self.directory / "venv" / "bin" / "twistedkv"), "--version")

    def test_compiled(self) -> None:
        """The switch installs the compiled build, and leaves no library among the sources."""
        self.assertIn("compiled", self.install("HATCH_BUILD_HOOKS_ENABLE=1"))
        self.assertEqual(list((ROOT / "twistedkv").rglob("*.so")), [])

    def test_without_a_compiler(self) -> None:
        """The switch then fails and says what to install. Without the switch, no compiler is needed."""
        with self.assertRaisesRegex(self.failureException, "python3.14-dev"):
            self.install("HATCH_BUILD_HOOKS_ENABLE=1", "CC=no-such-compiler")
        self.assertNotIn("compiled", self.install("CC=no-such-compiler"))


class InstallPageTests(DocumentationCase):
    def test_install(self) -> None:
        """The commands in ``docs/install.md`` install the server, use it, and remove it."""
        shutil.copytree(ROOT / "twistedkv", self.directory / "twistedkv", ignore=shutil.ignore_patterns("__pycache__"))
        shutil.copy(ROOT / "LICENSE", self.directory)
        self.run_page((ROOT / "docs" / "install.md").read_text())
        self.assertEqual(list(self.home.glob("twistedkv*")), [])


class PluginTests(InstallCase):
    def test_plugin_of_the_documentation(self) -> None:
        """A storage plugin in ``examples/plugins`` can be installed beside twistedkv, tested, and used."""
        project = self.directory / "project"
        copy_plugin("lmdb", project)
        self.make_environment(sys.executable)
        self.pip("install", built_wheel())
        self.pip("install", str(project))
        contract = project / "test_twistedkv_lmdb.py"
        self.assertIn("PASSED", self.run_in(self.python, "-m", "twisted.trial", str(contract)))
        storage = f"lmdb://{self.directory}/lmdb"
        self.run_in(self.python, str(ROOT / "tests" / "support" / "install" / "mainjob.py"), storage)
        self.assertTrue((self.directory / "lmdb" / "data.mdb").exists())


class DeclaredVersionsTests(InstallCase):
    """The versions of Python and of the dependencies in pyproject.toml are correct."""

    def test_no_tool_holds_a_dependency_back(self) -> None:
        """After ``make lock``, the tests would run on the versions that a user gets today."""
        for_users, for_tests = self.newest_versions(*DECLARED), self.newest_versions(f"{built_wheel()}[dev]")
        self.assertIn("protobuf", for_users)
        self.assertEqual(
            {name: for_tests[name] for name in for_users},
            for_users,
            "give the tool that limits it an environment of its own",
        )

    def newest_versions(self, *requirements: str) -> dict[str, str]:
        """The version of each package that pip would install today."""
        self.python = sys.executable
        self.pip("install", "--dry-run", "--ignore-installed", "--report=report.json", *requirements)
        report = json.loads((self.directory / "report.json").read_text())
        return {each["metadata"]["name"]: each["metadata"]["version"] for each in report["install"]}

    def do_main_job(self) -> None:
        """Run a program that uses a server and most of the dependencies."""
        self.pip("check")
        self.run_in(self.python, "-c", "import psycopg")
        self.run_in(self.python, str(ROOT / "tests" / "support" / "install" / "mainjob.py"))
        used = self.run_in(self.python, "-c", "import sys; print(sys.version)").partition(" ")[0]
        packages = self.pip("list", "--format=freeze").split()
        print(f"\n{self.id().rpartition('.')[2]} used Python {used} with", *packages)

    def test_lowest(self) -> None:
        """The package works with the lowest version of each dependency on the oldest Python."""
        oldest = tuple(map(int, PROJECT["requires-python"].removeprefix(">=").split(".")))
        found = interpreters()
        self.assertIn(oldest, found, f"install Python {oldest[0]}.{oldest[1]}")
        (self.directory / "lowest").write_text(CONSTRAINTS)
        self.make_environment(found[oldest])
        self.pip("install", "--no-compile", "--constraint=lowest", f"{built_wheel()}[postgres]")
        self.do_main_job()

    def test_works_with_the_newest_versions(self) -> None:
        """The package works with the newest version of each dependency on the newest Python."""
        found = interpreters() | self.newest_of_conda()
        for version in sorted(found, reverse=True):
            self.make_environment(found[version])
            try:
                self.pip("install", "--no-compile", *DECLARED)
                break
            except self.failureException as error:  # a dependency may not support the newest Python yet
                print(f"\nPython {version[0]}.{version[1]} cannot be used:", str(error).strip().splitlines()[-1])
        self.pip("install", "--no-compile", f"{built_wheel()}[postgres]")
        self.do_main_job()

    def newest_of_conda(self) -> dict[tuple[int, ...], str]:
        """Python from conda-forge, if micromamba is installed and can download it."""
        if shutil.which("micromamba") is None:
            return {}
        prefix = self.directory / "conda"
        command = ["micromamba", "create", "--yes", "--prefix", prefix, "--channel=conda-forge", "python"]
        with contextlib.suppress(subprocess.TimeoutExpired):
            subprocess.run(command, capture_output=True, timeout=300, check=False)
        python = prefix / "bin" / "python"
        return interpreters(python) if python.exists() else {}
