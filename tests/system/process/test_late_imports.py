"""A long-running process needs none of the package's files after its start, because an upgrade replaces them.

If a test reports a missing module, add it to ``LATE_IMPORTS`` in ``twistedkv/app/process/lateimports.py``.
"""

import ast
import re
import shutil
import subprocess
import sys
from functools import cache
from importlib.util import find_spec
from pathlib import Path

from tests import ROOT
from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess
from twistedkv.app.process.lateimports import LATE_IMPORTS

# Ends the process after its early imports, and prints its modules.
_UNTIL_IMPORTED = """
import os, pkgutil, sys
from twistedkv.app.process import lateimports

def report(*modules, real=lateimports.import_ahead, **options):
    real(*modules, **options)
    print(*(name for name, module in sys.modules.items() if module), flush=True)
    os._exit(0)

lateimports.import_ahead = report
sys.modules.update(dict.fromkeys(sys.argv[2].split()))
pkgutil.resolve_name(f"twistedkv.{sys.argv[1]}.main:run")(sys.argv[3:])
"""
_LONG_COMMANDS = (
    "cluster",
    "edit a",
    "elect a b",
    "lease keep-alive 1",
    "lock a",
    "make-mirror {address}",
    "render template out --watch",
    "run --env a/ --on-change restart -- true",
    "service register a {address}",
    "service serve --http 127.0.0.1:0",
    "top",
    "ui --no-open",
    "watch a",
)
# The modules that load code or data without an import statement, and why an upgrade does not affect that.
_LOADING_BY_NAME = {
    "agent/supervisor/sentinels.py": "the script has a fixed path and arguments",
    "api/rest/site.py": "on import",
    "app/process/lateimports.py": "at the start",
    "cli/command.py": "before the command runs",
    "cli/completion.py": "a short command",
    "cli/manual/pages.py": "a short command",
    "client/__init__.py": "for import statements",
    "client/greenlets.py": "only in applications with gevent",
    "client/loopthread.py": "only in applications with gevent",
    "console/files.py": "on import",
    "server/etcdfiles/packed.py": "the standard library",
    "setup/checks.py": "a short command",
    "setup/templates.py": "a short command",
}


def _source_of(module: str) -> Path | None:
    path = ROOT / module.replace(".", "/")
    return next(filter(Path.exists, (path.with_suffix(".py"), path / "__init__.py")), None)


def _is_module(name: str) -> bool:
    try:
        return name == "twisted.internet.reactor" or find_spec(name) is not None
    except ModuleNotFoundError:  # Its parent is not a package.
        return False


@cache
def _imported_by_functions(module: str) -> set[str]:
    source = _source_of(module).read_text()
    if not re.search(r"(?m)^ +(from \S+ )?import ", source):
        return set()
    found = set()
    for function in ast.walk(ast.parse(source)):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            for node in ast.walk(function):
                if isinstance(node, ast.Import):
                    found |= {alias.name for alias in node.names}
                elif isinstance(node, ast.ImportFrom):
                    found |= {node.module, *filter(_is_module, (f"{node.module}.{name.name}" for name in node.names))}
    return found


def _still_missing(loaded: set[str]) -> set[str]:
    completion = {"twistedkv.cli.completion"}  # It runs in place of a command, and never beside one.
    ours = {name for name in loaded if name.startswith("twistedkv.")} - completion
    return set().union(*map(_imported_by_functions, ours)) - loaded - completion


class _MemberFromCopy(TwistedkvProcess):
    is_warm = False

    def _command(self) -> list[str]:
        copy = self.directory / "copy"
        shutil.copytree(ROOT / "twistedkv", copy / "twistedkv", dirs_exist_ok=True)
        python, flag, program, *arguments = super()._command()
        return [python, flag, f"import sys; sys.path.insert(0, {str(copy)!r}); {program}", *arguments]


class LateImportTests(CommandCase):
    def loaded(self, program: str, line: str, lacking: str = "") -> set[str]:
        command = [sys.executable, "-c", _UNTIL_IMPORTED, program, lacking, *line.split()]
        printed = subprocess.check_output(command, env=self.environment(), cwd=self.home, text=True, timeout=HANG_S)
        self.assertIn("twistedkv.app.process.lateimports", printed.split(), line)
        return set(printed.split())

    def test_commands(self) -> None:
        """A long-running command has imported what any of its functions imports."""
        (self.server,) = self.start(TwistedkvProcess)
        (self.home / "template").touch()
        for line in _LONG_COMMANDS:
            loaded = self.loaded("cli", line.format(address=self.server.address))
            unneeded = () if line.startswith(("top", "make-mirror")) else ("rich.",)
            self.assertEqual({name for name in _still_missing(loaded) if not name.startswith(unneeded)}, set(), line)
            self.assertEqual("jinja2.debug" in loaded, line.startswith("render"), line)

    def test_member(self) -> None:
        """A member has imported all but what only a start or an embedding application needs."""
        options = "--enable-ui --backup-dir=s3://bucket --auth-token=jwt,sign-method=HS256,priv-key=key"
        loaded = self.loaded("app", f"{options} --storage=postgresql://kv@127.0.0.1/kv")
        self.assertIn("psycopg", loaded)
        unused = ("server.bootstrap.dns", "app.data.discovery", "config.goyaml", "client.client")
        self.assertEqual(_still_missing(loaded) - {f"twistedkv.{name}" for name in unused}, set())

    def test_member_with_other_storages(self) -> None:
        """No late import is covered only because an optional feature happens to load the same module."""
        unused = ("server.bootstrap.dns", "app.data.discovery", "config.goyaml", "client.client")
        unused += ("app.member.console", "console.", "app.restore.verifyworker")
        unneeded = (*(f"twistedkv.{name}" for name in unused), "boto", "jwt", "yaml")
        for option in ("", "--storage=memory:", "--storage=mysql://kv@127.0.0.1/kv"):
            missing = _still_missing(self.loaded("app", option))
            self.assertEqual({name for name in missing if not name.startswith(unneeded)}, set(), option)

    def test_list_is_current(self) -> None:
        """Each listed import is one that a function of that module has."""
        for importer, names in LATE_IMPORTS.items():
            listed = {re.sub(r"^\.", "twistedkv.", name) for name in names.split()}
            self.assertEqual(listed - _imported_by_functions(f"twistedkv{importer}"), set(), importer)

    def test_unused_features(self) -> None:
        """Features that are off take no memory, and a missing driver is left for the storage to report."""
        loaded = self.loaded("app", "--storage=mysql://kv@127.0.0.1/kv", lacking="pymysql")
        self.assertEqual(loaded & {"boto3", "jwt", "psycopg", "twistedkv.cli", "twistedkv.console.site"}, set())
        self.assertEqual(loaded & {"yaml", "twistedkv.client.client"}, set())

    def test_files_are_deleted(self) -> None:
        """A member serves the console and the description of its API after the package was deleted."""
        (self.server,) = self.start(_MemberFromCopy, options=["--enable-ui"])
        shutil.rmtree(self.server.directory / "copy")
        self.assertIn("<html", self.tkv("curl", "--fail", "--compressed", "/ui/"))
        self.assertIn('"openapi"', self.tkv("curl", "--fail", "/openapi.json"))

    def test_loading_by_name(self) -> None:
        """These tests find only import statements, so each other way to load a file needs a reason."""
        package, loads = (
            ROOT / "twistedkv",
            re.compile(r"import_module|__import__|__file__|importlib.resources|pkgutil"),
        )
        found = {str(path.relative_to(package)) for path in package.rglob("*.py") if loads.search(path.read_text())}
        self.assertEqual(found, set(_LOADING_BY_NAME))
