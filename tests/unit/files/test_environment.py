"""Files of variables are read as systemd reads them, and doubtful lines are reported."""

import ctypes  # noqa: TID251 - only this test calls systemd's library
from itertools import takewhile
from pathlib import Path
from random import Random

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from twistedkv.files.environment import parse_environment
from twistedkv.setup import templates

PIECES = (*"ab1  \t\\\\\"'#;$`=%é\n\r", "\r\n", "\\\n", "$HOME", "${A}", "\ufeff", "\udce9", "\uffff", "\0", "\f")
STARTS = ("A=", "B=", "C_COMMAND=", " D = ", "export E=", "#", ";", "", "\ufeff#", "\ufeffA=")


def random_text(dice):
    return "".join(dice.choices(PIECES, k=dice.randrange(6)))


def random_file(dice):
    quotes = dice.choices(("", "", "'", '"'), k=dice.randint(1, 3))
    lines = [f"{dice.choice(STARTS)}{quote}{random_text(dice)}{quote}" for quote in quotes]
    return dice.choice(("\n", "\r\n")).join(lines).encode(errors="surrogateescape")


class ParseTests(SynchronousTestCase):
    def test_values(self):
        for text, value in (
            ("A=", ""),
            ("A=''", ""),
            ("A=old\n A = b c \r\n", "b c"),
            ("\ufeff# comment\r\n; comment\nA=b", "b"),
            ("# caf\udce9\n#A=a,\\\n#  b\nA=b", "b"),
            ("A=#b#c;d$e$", "#b#c;d$e$"),
            ("A=b,\\\nc", "b,c"),
            ("A=b 'c' \\#d \\$HOME", "b 'c' #d $HOME"),
            ("A='$HOME # \\n\n'", "$HOME # \\n\n"),
            ('A="\\$HOME # \\n \\" \\\\ \\\nb"', '$HOME # \\n " \\ b'),
        ):
            self.assertEqual(parse_environment(text.encode(errors="surrogateescape")), {"A": value}, text)

    def test_command_may_have_a_script(self):
        command = "sh -c 'login ; VAULT_ROLE=a token $(hostname) $HOME'"
        self.assertEqual(parse_environment(f"A_COMMAND={command}".encode()), {"A_COMMAND": command})

    def test_refusal_has_the_line_number_and_no_secret(self):
        for line in (
            *("export A=secret", "secret", "A: secret", "A-B=secret", "1A=secret", "[secret]", "\ufeffA=secret"),
            *("A=secret # note", "A='secret' # note", 'A="secret"#note', "A= # secret", "A=secret ; note"),
            *("A='secret", 'A="secret" b', "A='secret'\\''s'", "A=secret\\n", "A=secret\\\r", "# secret\\"),
            *("A=$HOME/secret", 'A="${secret}"', "A=$secret", "A=$(secret)", "A=`secret`", "A=secret B_C=d"),
            *("A=secret\udce9", "A=secret\0"),
        ):
            data = f"B='1\n2'\n{line}\nC=3\n".encode(errors="surrogateescape")
            message = str(self.assertRaises(ValueError, parse_environment, data))
            self.assertIn("line 3:", message, line)
            self.assertNotIn("secret", message)

    def test_other_encodings_are_refused(self):
        for encoding in ("utf-8-sig", "utf-16", "utf-16-le"):
            self.assertIn("UTF-8", str(self.assertRaises(ValueError, parse_environment, "A=b\n".encode(encoding))))


class SystemdTests(SynchronousTestCase):
    """Compares with the parser in systemd's own library."""

    def setUp(self):
        libraries = [*Path("/usr/lib").glob("*/systemd/libsystemd-shared-*.so")]
        if not libraries:
            raise SkipTest("install Debian's package systemd")
        self.systemd, self.path = ctypes.CDLL(str(libraries[0])), Path(self.mktemp())

    def read_by_systemd(self, data):
        self.path.write_bytes(data)
        found = ctypes.POINTER(ctypes.c_char_p)()
        self.assertEqual(self.systemd.load_env_file(None, bytes(self.path), ctypes.byref(found)), 0, data)
        lines = takewhile(bool, found or ())
        return dict(line.decode().split("=", 1) for line in lines if self.systemd.env_assignment_is_valid(line) & 0xFF)

    def test_accepted_files(self):
        dice = Random(1)
        for _ in range(3000):
            data = random_file(dice)
            try:
                variables = parse_environment(data)
            except ValueError:
                continue
            self.assertEqual(variables, self.read_by_systemd(data), data)

    def test_files_that_setup_writes(self):
        dice = Random(1)
        texts = [random_text(dice) for _ in range(1000)]
        variables = {f"A{number}": text for number, text in enumerate(texts) if text.isprintable() and "'" not in text}
        data = templates.variables("comment", variables).encode()
        self.assertEqual((parse_environment(data), self.read_by_systemd(data)), (variables, variables))
