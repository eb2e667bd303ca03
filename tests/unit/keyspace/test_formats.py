"""The formats and encodings of files for ``import``, and Unicode spaces in their indentation."""

import contextlib
import gzip

from hypothesis import given
from hypothesis import strategies as st

from tests.support.imports import FileCase, values
from twistedkv.keyspace.formats import FORMATS, format_of
from twistedkv.keyspace.parsing import RecordError

SPACES = ("\u3000", "\xa0", "\u2003", "\u202f", "\u200b")
PIECES = (*"[]{}=:,.#;!\\\"' \t\f\n\r\xa0%a1u", '"""', "[a]\n", "a = ", "\n  ", "\\ud800", "1979-05-27", "\ufeff")


class FormatTests(FileCase):
    def test_names(self):
        for expected, names in {
            "env": ".env .env.production prod.env a/.ENV.local env",
            "cnf": "my.cnf 50-server.CNF MY.INI",
            "ini": "php.ini setup.cfg",
            "json": ".env.json a.jsonl appsettings.Development.json",
            "yaml": "env.yml a.YAML",
            None: "- json a.txt a.conf a.env/b a.json.gz a.csv /dev/fd/63",
        }.items():
            self.assertEqual(set(map(format_of, names.split())), {expected})

    def test_content_does_not_decide(self):
        self.assertEqual(values("{a: 1}", "a.yaml"), {"a": "1"})
        self.assertEqual(values("# a comment of some length\n" * 20_000 + "A=1", ".env"), {"A": "1"})
        self.assertEqual(values("a = [1]", "a.cfg"), {"a": "[1]"})
        self.assertEqual(values("a = [1]", "a.cfg", format="toml"), {"a/0": "1"})
        for name in ("a.json", "a.yaml"):
            self.refusal("a=hunter2", name)

    def test_other_input_needs_a_format(self):
        for text in ("a: hunter2", "a=hunter2", "[a]\nb=1", '"ClusterID" : 1\n"Key" : "a"', "key,value\na,1", "<a/>"):
            self.assertIn("--format", self.refusal(text, "saved.txt"))
        self.assertEqual(values("# note\n---\n- key: a\n  value: b"), {"a": "b"})

    def test_export_under_another_name(self):
        for text in ('[\n{"key": "a", "value": "b"}\n]\n', "- key: a\n  value: b\n"):
            for name in ("prod.env.backup", "a.cfg", "a.properties"):
                self.assertEqual(values(text, name), {"a": "b"})

    def test_binary_files(self):
        self.assertIn("compressed", self.refusal(gzip.compress(b"{}"), "a.json"))
        for content in (b"SQLite format 3\0", bytes(16) + b"\xed\xda\x0c\xed"):
            self.assertIn("snapshot restore", self.refusal(content))

    def test_encodings(self):
        """No format guesses an encoding."""
        texts = {"json": '{\n"a": "Győr"}', "yaml": "\na: Győr", "toml": '\na = "Győr"'}
        for name in FORMATS:
            data = texts.get(name, "\na=Győr").encode("cp1250")
            self.assertRegex(self.refusal(data, format=name), "line 2.*--encoding")
            self.assertEqual(values(data, format=name, encoding="cp1250"), {"a": "Győr"})
            self.refusal(texts.get(name, "a=1").replace("ő", "").encode("utf-16-le"), format=name)

    @given(st.lists(st.sampled_from(PIECES)).map("".join), st.sampled_from([None, *FORMATS]))
    def test_any_text(self, text, name):
        """A file is read or refused; there is no other exception."""
        with contextlib.suppress(RecordError):
            values(text, format=name)


class IndentationTests(FileCase):
    def test_yaml(self) -> None:
        """A Unicode space before a name, an item or a comment is an error. In these texts, _ stands for it."""
        for text in (
            *("a:\n__b: hunter2", "a:\n  _b: 1", "a:\n_ b: 1", "a:\n__- b\n__- c", "a:\n  _- b", "a:\n- _b: 1"),
            *("a: 1\n _# note", "a: 1\n_# note\nb: 2", "a: 1\n  _\n", "a: [\n_b]", 'a:\n  _"b": 1'),
            *("a:\n  b:_hunter2", "a:\n- b:_1"),
        ):
            for space in SPACES:
                self.assertRegex(self.refusal(text.replace("_", space), "a.yaml"), "^line 2: .*indent", text)

    def test_yaml_after_text(self) -> None:
        for text in ("a: |\n  _- b\n_c: 1", 'a: "b\n_c"\n_d: 1', "a: 'b\u2028_c'\n_d: 1"):
            self.assertRegex(self.refusal(text.replace("_", "\u3000"), "a.yaml"), "^line 3: ", text)

    def test_concatenated_yaml_files(self) -> None:
        self.assertEqual(values("\ufeffa: 1\n\ufeff# note\nb: 2", "a.yaml"), {"a": "1", "b": "2"})

    def test_other_yaml_error_first(self) -> None:
        self.assertIn("line 1", self.refusal("a: @\nb: |\n  \u3000c: 1", "a.yaml"))

    def test_yaml_text(self) -> None:
        """The same characters are text in values, in quotes and inside names."""
        for text, key, value in (
            ("a: |\n  __b: c\n  _- d\n  _\n", "a", "__b: c\n_- d\n_\n"),
            ("a: >-\n  _# b\n", "a", "_# b"),
            ('a: "b\n  _c: d"', "a", "b _c: d"),
            ("a:\n  __第一段", "a", "__第一段"),
            ("a:\n- __第一段", "a/0", "__第一段"),
            ("a_b: _c", "a_b", "_c"),
            ("'_a': 1", "_a", "1"),
        ):
            for space in SPACES:
                expected = {key.replace("_", space): value.replace("_", space)}
                self.assertEqual(values(text.replace("_", space), "a.yaml"), expected)

    def test_settings(self) -> None:
        """No other syntax stores a name that begins with such a space, unless it is escaped."""
        for space in SPACES:
            for name in ("a.properties", "a.toml"):
                self.assertIn("line 2", self.refusal(f"a=1\n {space}b=2", name))
        for name in ("a.ini", "a.env"):
            self.assertEqual(values("\u3000a=1\n\u3000b=2", name), {"a": "1", "b": "2"})
            self.assertIn("line 2", self.refusal("a=1\n\u200bb=2", name))
        self.assertEqual(values("\\u3000a=\u3000b\\\n\u3000c", "a.properties"), {"\u3000a": "\u3000b\u3000c"})

    def test_syntax_error_names_the_character(self) -> None:
        for text, name in (('{"a":\xa0"hunter2"}', "a.json"), ('a =\xa0"hunter2"', "a.toml")):
            self.assertIn("NO-BREAK SPACE", self.refusal(text, name))

    def test_blank_line_of_properties(self) -> None:
        """Java would make a key of a line that has only such a space."""
        self.assertIn("line 2", self.refusal("a=1\n\xa0\n", "a.properties"))
