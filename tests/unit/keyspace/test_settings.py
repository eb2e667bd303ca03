"""TOML, INI and properties for ``import``, and the formats that it refuses by name."""

import contextlib
import gzip
import io

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.keyspace.records import RecordError, read_records

PIECES = (*"[]{}=:,.#;!\\\"' \t\f\n\r\xa0%a1u", '"""', "[a]\n", "a = ", "\n  ", "\\ud800", "1979-05-27", "\ufeff")


def values(content: str | bytes, name: str = "-") -> dict[str, str]:
    data = content.encode() if isinstance(content, str) else content
    return {each.key.decode(): each.value.decode() for each in read_records(io.BufferedReader(io.BytesIO(data)), name)}


class SettingsTests(SynchronousTestCase):
    def check(self, text: str, suffix: str, expected: dict[str, str]) -> None:
        """The result depends neither on the file's name, nor on its encoding and line ends."""
        for name in (f"a{suffix}", f"A{suffix.upper()}", "a.conf", "-"):
            crlf, cr = text.replace("\n", "\r\n"), text.replace("\n", "\r")
            for data in (text.encode(), crlf.encode("utf-8-sig"), cr.encode(), text.encode("utf-16")):
                self.assertEqual(values(data, name), expected, name)

    def test_toml(self) -> None:
        """Tables become folders, and array items get their index."""
        text = '''# it's a "comment"
title = "a = 1 # [x]"
[db]
1.2 = 'C:\\x'
ports = [
  01:02:03, [0x10], # more
  {a = 1_0, b = []},
]
text = """
x = 1"""""
[[host]]
up = true
[[host]]
"a b" = +1
'''
        expected = {
            "title": "a = 1 # [x]",
            "db/1/2": "C:\\x",
            "db/ports/0": "01:02:03",
            "db/ports/1/0": "0x10",
            "db/ports/2/a": "1_0",
            "db/ports/2/b": "[]",
            "db/text": 'x = 1""',
            "host/0/up": "true",
            "host/1/a b": "+1",
        }
        self.check(text, ".toml", expected)

    def test_toml_keeps_spelling(self) -> None:
        """Numbers and dates are stored as they are written."""
        for value in ("1.10", "0o755", "1e3", "-inf", "1979-05-27 07:32:00Z", "1979-05-27T00:32:00.50-07:00"):
            self.check(f"[a]\nb = {value} # note\n", ".toml", {"a/b": value})

    def test_ini(self) -> None:
        """Sections become folders. Names keep their case, and nothing is expanded or inherited."""
        text = "; note\nTop = 010\n[DEFAULT]\na: 5%\n[empty]\n[my db]\nurl = x://h;b#c\nskip-dns\nl = 1\n  2\n"
        expected = {"Top": "010", "DEFAULT/a": "5%", "my db/url": "x://h;b#c", "my db/skip-dns": "", "my db/l": "1\n2"}
        self.check(text, ".ini", expected)
        self.check("[1]\na = b\n", ".ini", {"1/a": "b"})

    def test_indented_ini(self) -> None:
        """Settings and sections may have any indentation."""
        text = " [a]\nb = x\n\tc = 2\n      d e: 3\n\n         [f] ; note\non\n  g[]=4\n"
        self.check(text, ".ini", {"a/b": "x", "a/c": "2", "a/d e": "3", "f/on": "", "f/g[]": "4"})

    def test_continued_ini_values(self) -> None:
        """Other indented lines belong to the value, as do all below a name whose value begins on the next line."""
        text = "[a]\nb = x\n  y==1\n\n  # note\n  http://z\n\nc =\n  d = e:f\n  g = h\ni = 1\n"
        self.check(text, ".ini", {"a/b": "x\ny==1\n\nhttp://z", "a/c": "\nd = e:f\ng = h", "a/i": "1"})

    def test_continued_commands(self) -> None:
        """Options of a command and items after a comma are not settings, as in the files of supervisord and tox."""
        text = '[a]\nb = run\n  --bind=:80\n  test --cov=c\nd = A="1",\n  B="2"\n'
        expected = {"a/b": "run\n--bind=:80\ntest --cov=c", "a/d": 'A="1",\nB="2"'}
        self.assertEqual(values(text.encode(), "a.ini"), expected)

    def test_env_with_comment(self) -> None:
        self.check("# note\nA=1\nB=2\n", ".env", {"A": "1", "B": "2"})

    def test_latin_1_properties(self) -> None:
        """The first byte that is not UTF-8 may come late."""
        text = "# note\r" * 5000 + "größe=a\x85\\\r  ü\r"
        for encoding in ("latin-1", "utf-8", "utf-8-sig", "utf-16"):
            self.assertEqual(values(text.encode(encoding), "a.properties"), {"größe": "a\x85ü"}, encoding)

    def test_warnings(self) -> None:
        """The reader says when it has guessed, or has dropped a value."""
        for data, name, count in (
            (b"a=\xfc", "a.properties", 1),
            (b"a=\xc3\xbc", "a.properties", 0),
            (b"a =\n  b = 1\n  c = 2", "a.ini", 1),
            (b"a =\n  b\n  c", "a.ini", 0),
            (b"a = SELECT 1\n  WHERE b = 5", "a.ini", 1),
            (b"[a]\n  b = 1\n  c = 2", "a.ini", 0),
            (b"a:\n  b: 1\n  b: 2", "a.yaml", 1),
            (b"<<: {a: 1}\na: 2", "a.yaml", 0),
        ):
            warnings: list[str] = []
            list(read_records(io.BufferedReader(io.BytesIO(data)), name, warn=warnings.append))
            self.assertEqual(len(warnings), count, data)

    def test_other_syntaxes_stay(self) -> None:
        """Brackets do not turn JSON or a .env file into INI."""
        self.assertEqual(values('[{"key": "a", "value": "b=c"}]'), {"a": "b=c"})
        self.assertEqual(values("[]\n"), {})
        self.assertEqual(values('A="\n[b]\n"\n'), {"A": "\n[b]\n"})
        self.assertEqual(values("<<: {a: 1}\n"), {"a": "1"})

    def test_properties(self) -> None:
        """Separators, escapes and continued lines are those of Java."""
        text = "! note \\\na.b=x\\://h # y\n  c\\ d : 1\\\n   2\ne \\u00e4\\ud83d\\ude00\n \nf\n"
        self.assertEqual(values(text, "a.Properties"), {"a.b": "x://h # y", "c d": "12", "e": "ä😀", "f": ""})

    def test_blanks_of_properties(self) -> None:
        """Java knows only three, a doubled backslash begins no escape, and an empty line may be continued."""
        text = "a\xa0b=C:\\\\users\n\u3000\n\\\n# note\n"
        self.assertEqual(values(text, "a.properties"), {"a\xa0b": "C:\\users", "\u3000": ""})

    @given(st.lists(st.sampled_from(PIECES)).map("".join), st.sampled_from(["a.toml", "a.ini", "a.properties", "-"]))
    def test_any_text(self, text: str, name: str) -> None:
        """A file is read or refused; there is no other exception."""
        with contextlib.suppress(RecordError):
            values(text, name)

    def test_refused_by_name(self) -> None:
        """The error names the format, and shows no line of the file."""
        for content, name, expected in (
            ('[a]\nb = "hunter2\n', "-", "TOML.*line 2"),
            ("a = hunter2\n", "a.toml", "TOML.*line 1"),
            ("[a]\nb = c\nhunter2 x\n", "-", "INI: line 3"),
            ("[a]\n= hunter2\n", "a.ini", "INI: line 2"),
            ("[a]\nb\n  hunter2\n", "a.ini", "INI"),
            ("a=1\nb=C:\\users\\hunter2\n", "a.properties", "properties: line 2"),
            ('<?xml version="1.0"?>\n<a/>', "-", "XML"),
            ("<a>b: c</a>", "-", "XML"),
            ("key,value\na,1\n", "-", "CSV"),
            ("a,b: c\n", "a.CSV", "CSV"),
            ('job "a" {\n  b = 1\n}\n', "-", "HCL"),
            ('a = [\n  "b"\n]\n', "a.tfvars", "HCL"),
            (gzip.compress(b"{}"), "a.json", "gzip"),
            (b"SQLite format 3\0", "-", "snapshot restore"),
            (bytes(16) + b"\xed\xda\x0c\xed", "-", "snapshot of etcd"),
        ):
            error = str(self.assertRaises(RecordError, values, content, name))
            self.assertRegex(error, expected)
            self.assertNotIn("hunter2", error)
