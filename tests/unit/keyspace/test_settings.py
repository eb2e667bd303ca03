"""TOML, properties and ``.env`` for ``import``."""

from tests.support.imports import FileCase, read, values


class SettingsTests(FileCase):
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
        self.check(text, "a.toml", expected)

    def test_toml_keeps_spelling(self) -> None:
        """Numbers and dates are stored as they are written."""
        for value in ("1.10", "0o755", "1e3", "-inf", "1979-05-27 07:32:00Z", "1979-05-27T00:32:00.50-07:00"):
            self.check(f"[a]\nb = {value} # note\n", "a.toml", {"a/b": value})

    def test_last_value_wins(self) -> None:
        for name in (".env", "a.properties"):
            self.assertEqual([(each.key, each.value) for each in read("a=1\na=2\n", name)], [(b"a", b"2")])

    def test_profiles_of_spring(self) -> None:
        """For Spring, #--- separates documents. For other programs, it is a comment."""
        self.assertIn("line 2", self.refusal("a=1\n#---\nspring.config.activate.on-profile=prod\na=2", "a.properties"))
        self.assertEqual(values("a=1\n#---\nb=2", "a.properties"), {"a": "1", "b": "2"})

    def test_properties(self) -> None:
        """Separators, escapes and continued lines are those of Java."""
        text = "! note \\\na.b=x\\://h # y\n  c\\ d : 1\\\n   2\ne \\u00e4\\ud83d\\ude00\n \nf\n"
        self.assertEqual(values(text, "a.Properties"), {"a.b": "x://h # y", "c d": "12", "e": "ä😀", "f": ""})

    def test_blanks_of_properties(self) -> None:
        """Java knows only three, a doubled backslash begins no escape, and an empty line may be continued."""
        text = "a\xa0b=C:\\\\users\n\\\n# note\n"
        self.assertEqual(values(text, "a.properties"), {"a\xa0b": "C:\\users"})
        self.assertIn("line 2", self.refusal("a=1\nb=C:\\users\\hunter2\n", "a.properties"))
