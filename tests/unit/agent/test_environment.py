"""Making environment variables of keys."""

import json
import os

from tests.support.clientside.memorycommands import MemoryCommandCase
from twistedkv.agent import environment, retries
from twistedkv.agent.environment import ProgramEnvironment, variables_of
from twistedkv.agent.errors import CommandError


class VariableTests(MemoryCommandCase):
    def setUp(self) -> None:
        super().setUp()
        self.said: list[str] = []
        self.patch(environment, "say", self.said.append)

    def test_names(self) -> None:
        """Later prefixes override, a prefix ends at a slash, and folders are left out."""
        for key, value in {"a/db/pool-size": "1", "a/x.y": "2", "a/db/": "", "ab/z": "3", "b/x y": "4"}.items():
            self.put(key, value)
        found = self.run_now(ProgramEnvironment(self.channel(), ["a", "b/"], []).read())
        self.assertEqual(found, {"DB_POOL_SIZE": "1", "X_Y": "4"})

    def test_separator_and_name_prefix(self) -> None:
        """The separator replaces only slashes, and a later prefix replaces a whole list."""
        for key in ("a/db/pool-size", "a/hosts/0", "a/hosts/1", "a/pages/404", "a/path", "b/hosts/0"):
            self.put(key, "x")
        found = self.run_now(ProgramEnvironment(self.channel(), ["a", "b"], [], "__", "S_").read())
        self.assertEqual(found, {"S_DB__POOL_SIZE": "x", "S_HOSTS": '["x"]', "S_PAGES__404": "x", "S_PATH": "x"})
        self.assertRaises(CommandError, variables_of, {b"a/preload": b"x"}, b"a/", [], "_", "LD_")

    def nested(self, *prefixes: str) -> dict[str, str]:
        return self.run_now(ProgramEnvironment(self.channel(), prefixes, [], "__").read())

    def assert_refused(self, key: str, *prefixes: str) -> None:
        reading = self.begin(ProgramEnvironment(self.channel(), prefixes, [], "__").read())
        self.assertIn(key, self.failureResultOf(reading, CommandError).getErrorMessage())

    def test_empty_value(self) -> None:
        """Keys replace an older empty value, but do not hide a newer one."""
        for empty, key, expected in ("[]", "0", {"X": '["v"]'}), ("{}", "y", {"X__Y": "v"}):
            self.put(f"{key}/x", empty)
            self.put(f"{key}/x/{key}", "v")
            self.assertEqual(self.nested(key), expected)
            self.put(f"{key}/x", empty)
            self.assert_refused(f"{key}/x", key)

    def test_prefixes_with_different_forms(self) -> None:
        """An override that a library would ignore is refused by name."""
        for key in ("a/db/host", "a/hosts/0", "b/db", "c/hosts/1"):
            self.put(key, "{}")
        self.assert_refused("b/db", "a", "b")
        self.assert_refused("c/hosts/1", "a", "c")
        self.assert_refused("a/db/host", "b", "a")

    def test_uncertain_items_get_a_warning(self) -> None:
        for key, value in ("a/b/0", b"0.50"), ("a/b/0/pool-size", b"3"):
            variables_of({key.encode(): value, b"a/c-d/0": b"0.5"}, b"a/", [], "__")
            self.assertIn(key, self.said.pop())
            self.assertEqual(self.said, [])

    def test_lists(self) -> None:
        """A list is one JSON array with a separator, and a variable for each item without one."""
        for items in (list(range(12)), ["3.9", "3.10"], ["--port", "80"], ['"a"', "b\n", "", "007"]):
            pairs = {b"a/b/%d" % index: str(item).encode() for index, item in enumerate(items)}
            self.assertEqual(json.loads(variables_of(pairs, b"a/", [], "__")["B"]), items)
            self.assertEqual(variables_of(pairs, b"a/", [])["B_1"], str(items[1]))
        self.assertEqual(variables_of({b"a/b/0/c/0": b"true"}, b"a/", [], "__"), {"B": '[{"c": [true]}]'})

    def test_ambiguous_nesting(self) -> None:
        """Keys that a library would read differently from how they were written are refused by name."""
        for keys in ([b"a/b", b"a/b/0"], [b"a/b/0", b"a/b/2"], [b"a/b//c"], [b"a/b/c", b"a/b__c"]):
            self.assertRaisesRegex(CommandError, "a/b", variables_of, dict.fromkeys(keys, b"1"), b"a/", [], "__")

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
