"""The dialects of INI for ``import``."""

import configparser

from hypothesis import given
from hypothesis import strategies as st

from tests.support.imports import FileCase, values

DIALECTS = ("ini", "cnf", "python-ini")
REFUSED = None
LITERAL = object()


class IniTests(FileCase):
    def test_sections(self):
        """Sections become folders. Names keep their case, and nothing is expanded or inherited."""
        text = "; note\nTop = 010\n[DEFAULT]\na=5%\n[empty]\n\n[ my db ] ; as [other]\n  # a\nskip-dns # b\nb = ${a}\n"
        expected = {"Top": "010", "DEFAULT/a": "5%", "my db/skip-dns": "", "my db/b": "${a}"}
        for dialect in DIALECTS:
            self.check(text, "-", expected, format=dialect)

    def test_values(self):
        """The columns are the text after the name, and its value in each of the dialects."""
        for text, *expected in (
            (' = "t0p#secret; x"', "t0p#secret; x", "t0p#secret; x", LITERAL),
            ("=' x ' # note", " x ", " x ", LITERAL),
            (' = "x" ; it\'s a note', "x", REFUSED, LITERAL),
            (' = ""', "", "", LITERAL),
            (" =", "", "", ""),
            (" = 200  ; note", "200", REFUSED, LITERAL),
            (" = ; note", "", REFUSED, LITERAL),
            (" = hunter2  # note", REFUSED, "hunter2", LITERAL),
            (" = #hunter2", REFUSED, "", LITERAL),
            (" = x#y", "x#y", "x", LITERAL),
            (" = hunter2;y", REFUSED, "hunter2;y", LITERAL),
            (' = sh -c "x ; hunter2"', REFUSED, REFUSED, LITERAL),
            (' = say "x"', REFUSED, 'say "x"', LITERAL),
            (" = O'Brien", "O'Brien", "O'Brien", LITERAL),
            (' = "hunter2', REFUSED, '"hunter2', LITERAL),
            (' = "hunter2" x', REFUSED, '"hunter2" x', LITERAL),
            (r' = "x\"#\\y"', 'x"#\\y', 'x"#\\y', LITERAL),
            (r' = "C:\new\dir"', r"C:\new\dir", "C:\new\\dir", LITERAL),
            (r" = C:\temp", r"C:\temp", "C:\temp", LITERAL),
            (" = x://h?y=1", "x://h?y=1", "x://h?y=1", LITERAL),
            (": x", "x", REFUSED, "x"),
        ):
            for dialect, value in zip(DIALECTS, expected, strict=True):
                if value is REFUSED:
                    self.assertRegex(self.refusal(f"[s]\na{text}", format=dialect), "^line 2", text)
                else:
                    value = text.partition("=")[2].strip() if value is LITERAL else value
                    self.check(f"[s]\na{text}\n", "-", {"s/a": value}, format=dialect)

    def test_colon_in_a_name(self):
        self.refusal("a:b=hunter2", format="ini")
        self.assertEqual(values("a:b=c", format="cnf"), {"a:b": "c"})
        self.assertEqual(values("a:b=c", format="python-ini"), {"a": "b=c"})

    def test_indentation(self):
        """A line that is indented further than a setting is one of its own for MySQL, and continues it for Python."""
        text = "[s]\na = x\n\n  b = hunter2\n"
        self.assertRegex(self.refusal(text, "a.ini"), "^line 4.*--format=python-ini")
        self.check(text, "a.cnf", {"s/a": "x", "s/b": "hunter2"})
        self.check(text, "-", {"s/a": "x\n\nb = hunter2"}, format="python-ini")
        self.check(
            "[s]\n\ta = 1\n\ton\n\t\tb = 2\n [t]\n  c = 3", "a.ini", {"s/a": "1", "s/on": "", "s/b": "2", "t/c": "3"}
        )

    def test_repeated_names(self):
        for dialect in DIALECTS:
            self.assertRegex(self.refusal("[s]\na=hunter2\nb=1\na=2", format=dialect), "line 4 .*line 2")
            self.assertEqual(values("a=1\n[s]\na=2\n[t]\na=3", format=dialect), {"a": "1", "s/a": "2", "t/a": "3"})
        text = "[s]\na=1\n[t]\n[s]\nb=2\n"
        self.assertRegex(self.refusal(text, "a.ini"), "line 4 .*line 1")
        self.assertEqual(values(text, "my.cnf"), {"s/a": "1", "s/b": "2"})
        self.assertRegex(self.refusal(text + "a=3", "my.cnf"), "line 6 .*line 2")

    def test_invalid_lines(self):
        for dialect in DIALECTS:
            for line in (
                "hunter2 x",
                "= hunter2",
                "[hunter2",
                "[[hunter2]]",
                "[t] a = hunter2",
                "[]",
                "[ ]",
                "\u200ba=1",
            ):
                self.assertRegex(self.refusal(f"[s]\n{line}", format=dialect), "^line 2", line)
            self.assertIn("includedir", self.refusal("[s]\n!includedir C:/conf.d/", format=dialect))

    @given(st.lists(st.text(" \t=:#;\"'\\ab", max_size=6).map(lambda text: text + "\n"), max_size=6))
    def test_as_configparser(self, lines):
        text = "[s]\nc = " + "".join(lines)
        parser = configparser.RawConfigParser()
        try:
            parser.read_string(text)
        except configparser.Error:
            return
        self.assertEqual(values(text, format="python-ini"), {f"s/{name}": value for name, value in parser["s"].items()})
