"""Templates and their filters."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import yaml
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.cli.failures import CommandError
from twistedkv.cli.services.templates import Functions, render
from twistedkv.client import Instance, instances_in

_TEXT = st.text(st.characters(codec="utf-8", exclude_characters="\0\ufeff") | st.sampled_from("'\"\\$`\n\r #:\x85"))
_WORDS = _TEXT | st.sampled_from(["no", "1.10", "~", "- a", "a: b", "$(echo a)", "a...\n", "a b " * 100])
_DATA = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | _WORDS,
    lambda inner: st.lists(inner) | st.dictionaries(_WORDS, inner),
    max_leaves=8,
)


class TemplateTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.file = Path(self.mktemp())
        self.keys = {b"s/a": b"1", b"s/b": b"2", b"nul": b"a\0", b"binary": b"\xff", b"services/web/1": b"b:1"}
        self.keys |= {b"services/web/2": b'{"Addr": "a:2", "Tags": ["v2"]}', b"services/web/3": b"{"}
        self.skipped: list[bytes] = []

    def read(self, name: bytes, is_prefix: bool) -> dict[bytes, bytes]:
        return {key: value for key, value in self.keys.items() if key == name or (is_prefix and key.startswith(name))}

    def find(self, service: str) -> list[Instance]:
        pairs = self.read(f"services/{service}/".encode() if service else b"services/", True)
        return instances_in(pairs.items(), lambda key, _: self.skipped.append(key))

    def render(self, source: str, encoding: str = "utf-8") -> str:
        self.file.write_bytes(source.encode(encoding))
        return render(self.file, Functions(self.read, self.find)).decode()

    def test_functions(self) -> None:
        """A template gets keys, defaults, prefixes and instances, without the malformed ones."""
        source = """[{{ key("s/a") }}, {{ key("none", 7) }}, {{ keys("s/") | json }},
            {{ service("web") | map(attribute="port") | json }},
            {{ (service("web", "v2") | json | from_json)[0].port }},
            {{ services().web | length }}, {{ service("none") | json }}]"""
        self.assertEqual(json.loads(self.render(source)), [1, 7, {"a": "1", "b": "2"}, [2, 1], 2, 2, []])
        self.assertEqual(set(self.skipped), {b"services/web/3"})

    def test_nothing(self) -> None:
        """A condition without ``else`` may give nothing."""
        self.assertEqual(self.render("a{{ 1 if key('s/a') == '2' }}b"), "ab")

    def test_files_from_windows(self) -> None:
        """A byte order mark is dropped, and the line ends stay."""
        for encoding in ("utf-8-sig", "utf-16"):
            self.assertEqual(self.render("ü\r\n{% if 1 %}\r\nb\r\n{% endif %}\r\n", encoding), "ü\r\nb\r\n")
        self.assertRaises(CommandError, self.render, "ü", "latin-1")

    def test_errors(self) -> None:
        """A fault in a template, or a step out of the sandbox, is one line with the line's number."""
        faults = ["1 +", "1 / 0", "1 | none", "key('none')", "key('')", "key('nul')", "key('binary')", "key(typo)"]
        faults += ["typo", "typo | json", "[typo] | yaml", "typo | shell", "'{' | from_json", "range(10**9)"]
        faults += ["keys('s/').items", "keys('s/').values | shell", "service('web') | map(attribute='port')"]
        faults += ["key.__self__", "''.__class__", "service('web')[0].parse.__globals__"]
        for source in [*(f"{{{{ {each} }}}}" for each in faults), f"{{% include '{self.file}' %}}"]:
            error = self.assertRaises(CommandError, self.render, f"a\n{source}\nb")
            self.assertRegex(str(error), rf"\A{self.file}:2: .+\Z")

    @settings(max_examples=60)
    @given(_DATA)
    def test_json_and_yaml(self, data: object) -> None:
        """Parsers read the same data that went into the filters."""
        self.keys[b"k"] = json.dumps(data).encode()
        self.assertEqual(json.loads(self.render("{{ key('k') | from_json | json }}")), data)
        text = self.render("a:\n  b: {{ key('k') | from_json | yaml }}\n  c: 1\n")
        self.assertEqual(yaml.safe_load(text), {"a": {"b": data, "c": 1}})

    @settings(max_examples=40)
    @given(_WORDS)
    def test_shell(self, text: str) -> None:
        """A shell reads a value as one word."""
        self.keys[b"k"] = text.encode()
        script = self.render("printf '<%s>' {{ key('k') | shell }}")
        self.assertEqual(subprocess.check_output(["sh", "-c", script]).decode(), f"<{text}>")
