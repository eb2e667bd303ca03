"""Making environment variables of keys."""

from __future__ import annotations

import os

from tests.support.clientside.memorycommands import MemoryCommandCase
from twistedkv.agent import retries
from twistedkv.agent.environment import ProgramEnvironment, variables_of
from twistedkv.commanderrors import CommandError


class VariableTests(MemoryCommandCase):
    def test_names(self) -> None:
        """Later prefixes override, a prefix ends at a slash, and folders are left out."""
        for key, value in {"a/db/pool-size": "1", "a/x.y": "2", "a/db/": "", "ab/z": "3", "b/x y": "4"}.items():
            self.put(key, value)
        found = self.run_now(ProgramEnvironment(self.channel(), ["a", "b/"], []).read())
        self.assertEqual(found, {"DB_POOL_SIZE": "1", "X_Y": "4"})

    def test_protected(self) -> None:
        """A variable that controls a program is only set if it is allowed, however its key is spelled."""
        for key in (b"path", b"/PATH", b"ld/preload", b"bash-env", b"PythonPath", b"node.options", b"https_proxy"):
            error = self.assertRaises(CommandError, variables_of, {b"a/" + key: b"x"}, b"a/", ["HOME"])
            allowed = str(error).rpartition("=")[2]
            self.assertEqual(variables_of({b"a/" + key: b"x"}, b"a/", [allowed]), {allowed: "x"})

    def test_refused(self) -> None:
        """What no variable can hold is refused with the name of its key."""
        bad = [{b"a/1": b""}, {b"a/b=c": b""}, {b"a/b\n": b""}, {b"a/b": b"\0"}, {b"a/b": b"\xff"}]
        for pairs in (*bad, {b"a/b": b"x" * (1 << 17)}, {b"a/b-c": b"", b"a/b/c": b""}):
            self.assertRegex(str(self.assertRaises(CommandError, variables_of, pairs, b"a/", [])), r"\A.*a/[1b].*\Z")

    def test_too_much(self) -> None:
        """Variables that fit one by one are refused if no program could start with all."""
        self.patch(os, "sysconf", lambda _: 300_000)
        for key in ("a/b", "a/c"):
            self.put(key, "x" * 100_000)
        self.failureResultOf(self.begin(ProgramEnvironment(self.channel(), ["a/"], []).read()), CommandError)

    def test_only_valid_changes(self) -> None:
        """The same value again and an invalid value are no change; the next valid one is."""
        said: list[object] = []
        self.patch(retries, "say", said.append)
        source = ProgramEnvironment(self.channel(), ["a/"], [])
        self.put("a/b", "1")
        changed = self.begin(source.other_than(self.run_now(source.read()), 0.1))
        for value in ("1", "\0", "2"):
            self.assertNoResult(changed)
            self.put("a/b", value)
            self.cluster.advance(5)
        self.assertEqual((self.successResultOf(changed), len(said)), ({"B": "2"}, 1))
