"""``python -m bench.instructions`` notices slowdowns, also where the recorded figures do not hold."""

import ast
import shutil
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from bench.instructions.cluster import CLIENTS_FOLLOWER, LEADER, OTHER_FOLLOWER, count_cluster
from bench.instructions.loads import PUT, RANGE, WATCH_EVENT
from bench.instructions.record import FILE, NoReferenceError, Record, reference
from tests import ROOT

_HERE = {"python": "this one"}
_ELSEWHERE = {"python": "another one"}
# What sum(range(n)) costs in an optimised Python, roughly:
_INSTRUCTIONS_PER_CALL = 800
_INSTRUCTIONS_PER_NUMBER = 58

# In place of the real program: it records the number in the file "cost".
_RECORDER = f"""
import json, pathlib
record = {{"instructions": {{"put": int(pathlib.Path("cost").read_text())}}, "environment": {{}}}}
pathlib.Path("{FILE}").write_text(json.dumps(record))
"""


class _CheckoutCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.checkout = Path(self.mktemp()).resolve()
        self.checkout.mkdir()
        self.git("init")

    def git(self, *arguments: str) -> None:
        settings = ("-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false")
        subprocess.run(["git", *settings, *arguments], cwd=self.checkout, capture_output=True, check=True)

    def commit(self) -> None:
        self.git("add", "--all")
        self.git("commit", "--message=change")


class ReferenceTests(_CheckoutCase):
    """The figure 100 was recorded elsewhere for code that costs 120 here. A later commit has raised that to 150."""

    def setUp(self) -> None:
        super().setUp()
        (self.checkout / FILE).parent.mkdir(parents=True)
        (self.checkout / "bench" / "__init__.py").touch()
        (self.checkout / FILE).with_name("__main__.py").write_text(_RECORDER)
        Record({"put": 100}, _ELSEWHERE).write(self.checkout)
        for cost in ("120", "150"):
            (self.checkout / "cost").write_text(cost)
            self.commit()

    def test_same_environment(self) -> None:
        """The recorded figures hold."""
        self.assertEqual(reference(self.checkout, _ELSEWHERE), {"put": 100})

    def test_other_environment(self) -> None:
        """The commit that has recorded them is counted, not the last one."""
        self.assertEqual(reference(self.checkout, _HERE), {"put": 120})

    def test_shallow_clone(self) -> None:
        """The last commit is not compared with itself."""
        self.git("clone", "--depth=1", self.checkout.as_uri(), "shallow")
        self.assertRaises(NoReferenceError, reference, self.checkout / "shallow", _HERE)

    def test_uncommitted_record(self) -> None:
        """No commit has its code."""
        Record({"put": 110}, _ELSEWHERE).write(self.checkout)
        self.assertRaises(NoReferenceError, reference, self.checkout, _HERE)

    def test_commit_that_cannot_run(self) -> None:
        """Old code may not work with new libraries, which is not the fault of today's code."""
        (self.checkout / FILE).with_name("__main__.py").write_text("raise SystemExit(1)")
        Record({"put": 110}, _ELSEWHERE).write(self.checkout)
        self.commit()
        self.assertRaises(NoReferenceError, reference, self.checkout, _HERE)


class SlowdownTests(_CheckoutCase):
    def slow_down(self, module: str, function: str, instructions: float) -> None:
        """Insert useless work at the beginning of a function."""
        path = self.checkout / "twistedkv" / module
        tree = ast.parse(path.read_text())
        (found,) = (node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef) and node.name == function)
        numbers = round((instructions - _INSTRUCTIONS_PER_CALL) / _INSTRUCTIONS_PER_NUMBER)
        found.body[:0] = ast.parse(f"sum(range({numbers}))").body
        path.write_text(ast.unparse(tree))

    def test_each_slowdown_is_noticed(self) -> None:
        """Operations get 5 % slower or more after figures were recorded on another machine, where all was slower."""
        for package in ("twistedkv", "bench"):
            shutil.copytree(ROOT / package, self.checkout / package, ignore=shutil.ignore_patterns("*.so", "*.pyc"))
        figures = Record.read(ROOT).instructions
        Record({title: 2 * count for title, count in figures.items()}, _ELSEWHERE).write(self.checkout)
        self.commit()
        self.slow_down("api/services/kv.py", "put", 0.05 * figures[PUT])
        self.slow_down("api/services/kv.py", "range", 0.05 * figures[RANGE])
        self.slow_down("server/watch/outbox.py", "send_events", 0.05 * figures[WATCH_EVENT])
        self.slow_down("raft/leading/leader.py", "maybe_send_append", 0.05 * figures[LEADER])
        self.commit()

        command = [sys.executable, "-m", "bench.instructions"]
        done = subprocess.run(command, cwd=self.checkout, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 1, done.stdout + done.stderr)
        for title in (PUT, RANGE, WATCH_EVENT, LEADER):
            self.assertRegex(done.stdout, rf"(?m)^{title} .* SLOWER$", done.stdout + done.stderr)
        self.assertRegex(done.stdout, rf"(?m)^{OTHER_FOLLOWER} .* ok$", done.stdout + done.stderr)


class ClusterTests(SynchronousTestCase):
    def test_each_figure_belongs_to_its_role(self) -> None:
        """Only one follower serves the client, and only the leader leads. Bytecodes are counted without valgrind."""
        costs = count_cluster(counts_bytecodes=True)
        for package, role in (("twistedkv.api.", CLIENTS_FOLLOWER), ("twistedkv.raft.leading.", LEADER)):
            found = [
                title
                for title, cost in costs.items()
                if any(
                    name.startswith(package) and count >= cost.operations for name, count in cost.by_function.items()
                )
            ]
            self.assertEqual(found, [role], package)
