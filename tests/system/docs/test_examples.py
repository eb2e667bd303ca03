"""The examples in the documentation run, and print what they claim."""

import ast
import asyncio
import io
import os
import subprocess
import sys
from codeop import CommandCompiler
from contextlib import redirect_stdout
from inspect import isawaitable
from pathlib import Path
from typing import Any, Final
from urllib.request import Request, urlopen

from twisted.trial.unittest import SynchronousTestCase

from tests.support.manual.examplefiles import example
from tests.support.servers.launchers.processes import HANG_S, free_ports
from tests.system.docs.examples import PROGRAM, announced, localized, python_examples, variables_for
from twistedkv import testing


def pasted(code: str) -> None:
    """Check that ``python -m asyncio`` understands an example that is pasted there, followed by Enter.

    An empty line ends a block there, and nothing else does.

    Raises:
        SyntaxError: it does not.
    """
    compiler = CommandCompiler()
    compiler.compiler.flags |= ast.PyCF_ALLOW_TOP_LEVEL_AWAIT
    lines: list[str] = []
    for line in [*code.splitlines(), ""]:
        lines.append(line)
        if compiler("\n".join(lines)) is not None:
            lines.clear()
    if lines:
        raise SyntaxError(f"incomplete: {lines}")


class ExampleTests(SynchronousTestCase):
    """One test for each page."""

    def run_python(self, *arguments: str) -> list[str]:
        """Run a program that must succeed without errors, and return the lines it prints."""
        done = subprocess.run(
            [sys.executable, *arguments],
            env=os.environ,
            capture_output=True,
            text=True,
            timeout=HANG_S,
            check=False,
        )
        self.assertEqual((done.returncode, done.stderr), (0, ""), done.stdout)
        return done.stdout.splitlines()

    def test_client(self) -> None:
        """Complete programs run separately, and the other examples one after another with one client."""
        with testing.server() as member:  # a new one, because the page looks back to before the first write
            self.patch(os, "environ", {**os.environ, **variables_for(member)})
            examples = [localized(each, member) for each in python_examples("client.md")]
            programs = [each for each in examples if PROGRAM.search(each)]
            self.assertGreater(len(programs), 0)
            for program in programs:
                self.assertEqual(self.run_python("-c", program), announced(program))
            asyncio.run(self._run_in_console([each for each in examples if each not in programs]))

    async def _run_in_console(self, examples: list[str]) -> None:
        """Run examples with common variables; the first one creates the client."""
        self.assertGreater(len(examples), 5)
        names: dict[str, Any] = {}
        for code in examples:
            pasted(code)
            printed = io.StringIO()
            with redirect_stdout(printed):
                running = eval(compile(code, "client.md", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)
                if isawaitable(running):
                    await asyncio.wait_for(running, HANG_S)
            self.assertEqual(printed.getvalue().splitlines(), announced(code), code)
            names["kv"].channel.timeout_s = HANG_S  # this machine may be busy
        await names["kv"].close()

    def test_locks(self) -> None:
        """The example releases its lock."""
        program = "\n".join(python_examples("reference/locks.md"))
        with testing.server() as member:
            done = subprocess.run(
                [sys.executable, "-c", program],
                env={**os.environ, **variables_for(member)},
                capture_output=True,
                text=True,
                timeout=HANG_S,
                check=False,
            )
            self.assertEqual((done.returncode, done.stdout.splitlines()), (0, announced(program)), done.stderr)
            self.assertEqual((done.stderr, member.client().count("customers/")), ("", 0))

    def test_testing(self) -> None:
        """The program prints what its comment claims, and the tests on the page and in the examples pass."""
        visits, crash, session, options, program = python_examples("testing.md")
        self.assertEqual(self.run_python("-c", program), announced(program))
        examples = [
            example("testing/test_aetcd.py"),
            example("testing/test_etcd3gw.py"),
            example("testing/test_outage.py"),
        ]
        self._pytest([*(path.read_text() for path in examples), visits, crash, session])
        self._pytest([f"{options}\ndef test_plain(etcd): assert etcd.url.startswith('http://')"])

    def _pytest(self, modules: list[str]) -> None:
        """Run modules that have one test each in one session."""
        directory = Path(self.mktemp()).absolute()
        directory.mkdir()
        for number, code in enumerate(modules):
            (directory / f"test_{number}.py").write_text(code)
        summary = self.run_python("-m", "pytest", "-q", "--no-header", f"--rootdir={directory}", str(directory))[-1]
        self.assertIn(f"{len(modules)} passed", summary)

    TWISTD: Final = [sys.executable, "-c", "from twisted.scripts.twistd import run; run()", "--pidfile=", "-noy"]

    def twistd(self, directory: Path, name: str) -> subprocess.Popen[str]:
        """Start an application."""
        running = subprocess.Popen([*self.TWISTD, name], cwd=directory, stdout=subprocess.PIPE, text=True)
        self.addCleanup(running.kill)
        return running

    def _use_board(self, directory: Path, running: subprocess.Popen[str], url: str) -> None:
        """Follow a change in the second application. Another process with its data directory exits with status 1."""
        assert running.stdout is not None
        self.assertTrue(any("Site starting" in line for line in running.stdout))
        with urlopen(url, timeout=HANG_S) as changes:
            self.assertEqual(changes.readline(), b": watching\n")
            urlopen(Request(f"{url}/menu", b"soup", method="PUT"), timeout=HANG_S).close()
            self.assertEqual(changes.readline(), b"\n")
            self.assertEqual(changes.readline(), b'data: {"name": "board/menu", "text": "soup"}\n')
        command = [*self.TWISTD, "web.tac"]
        self.assertEqual(subprocess.call(command, cwd=directory, stdout=subprocess.DEVNULL, timeout=HANG_S), 1)

    def test_embedding(self) -> None:
        """The applications run until they are stopped, and the test passes."""
        (application,) = python_examples("embedding.md")
        web, test = example("embedding/board.tac").read_text(), example("embedding/test_greeting.py").read_text()
        directory = Path(self.mktemp()).absolute()
        directory.mkdir()
        ports = dict(zip(("2379", "2380", "8080"), free_ports(3), strict=True))
        for name, code in ("mine.tac", application), ("web.tac", web), ("test_mine.py", test):
            for port, free in ports.items():
                code = code.replace(f":{port}", f":{free}")
            (directory / name).write_text(code)
        with self.twistd(directory, "mine.tac") as running:
            for line in running.stdout or ():
                if "clients can connect" in line:
                    running.terminate()
        self.assertTrue((directory / "data" / "pki" / "ca.crt").exists())
        with self.twistd(directory, "web.tac") as running:
            try:
                self._use_board(directory, running, f"http://127.0.0.1:{ports['8080']}")
            finally:
                running.terminate()
        self.assertIn("PASSED (successes=1)", self.run_python("-m", "twisted.trial", str(directory / "test_mine.py")))
