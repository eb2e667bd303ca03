"""The diff of two values."""

import unicodedata

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.measurement.worstcases import repetitive_values
from tests.support.selection import slow
from twistedkv.keyspace.linediff import PREVIEW, DiffMark, line_diff
from twistedkv.keyspace.seqdiff import diff_hunks

SIGNS = {DiffMark.SAME: " ", DiffMark.REMOVED: "-", DiffMark.ADDED: "+", DiffMark.NOTE: "#"}
TRICKY = ["a", ",", " ", "\t", "\\t", "\\x20", "\n", "\r\n", "\r", "\ufeff", "\x1b", "\x85", "é", "e\u0301", "…"]
PIECES = st.sampled_from([each.encode() for each in TRICKY] + [b"\xff", b"x" * 300, b"x," * 200, b"line\n" * 50])
VALUES = st.lists(PIECES, max_size=6).map(b"".join)


def shown(before: str | None, after: str | None) -> list[str]:
    """The diff as text, with the marked parts in « and »."""
    lines = line_diff(*(each if each is None else each.encode() for each in (before, after)))
    return [
        SIGNS[line.mark] + "".join(f"«{piece}»" if at % 2 else piece for at, piece in enumerate(line.pieces))
        for line in lines
    ]


def numbered(count: int, word: str = "line") -> str:
    return "".join(f"{word} {number}\n" for number in range(count))


class LineDiffTests(SynchronousTestCase):
    def test_context(self) -> None:
        """Changed lines have two lines of context, and the part that differs is marked."""
        old = numbered(100_000)
        new = old.replace("line 1\n", "line one\n") + "end\n"
        first = [" line 0", "-line «1»", "+line «one»", " line 2", " line 3"]
        self.assertEqual(shown(old, new), [*first, "#99,994 unchanged lines", " line 99998", " line 99999", "+end"])

    def test_insertion(self) -> None:
        """Lines that occur often do not make a long insertion look like a change of the lines after it."""
        old, inserted = (numbered(15, word).replace("\n", "\n}\n") for word in ("old", "new"))
        lines = shown(f"{old}a", f"{inserted}{old}b")
        self.assertEqual([each for each in lines if each.startswith("-")], ["-«a»"])

    def test_long_line(self) -> None:
        """Each change in a megabyte of minified JSON is shown with its surroundings."""
        old = ",".join(f'"k{number}":0' for number in range(100_000))
        removed, added = shown(old, old.replace('"k50":0', '"k50":1').replace('"k99999":0', '"k99999":2'))
        self.assertRegex(removed, r'"k50":«0».*"k99999":«0»$')
        self.assertRegex(added, r'"k50":«1».*"k99999":«2»$')
        self.assertLess(len(added), 200)

    def test_invisible(self) -> None:
        """White space, invisible characters and lookalikes are spelled out."""
        for before, after, expected in (
            ("a", "a ", ["-a«»", r"+a«\x20»"]),
            ("a b", "a\tb", ["-a« »b", r"+a«\t»b"]),
            ("a", "\ufeffa", ["-«»a", r"+«\ufeff»a"]),
            ("a", "a\ufe0f", ["-a«»", r"+a«\ufe0f»"]),
            ("\\t", "\t", [r"-«\\t»", r"+«\t»"]),
            ("pay", "p\u0430y", ["-p«a»y", r"+p«\u0430»y"]),
            ("é", "e\u0301", [r"-«\xe9»", r"+«e\u0301»"]),
            ("cafe", "café", ["-caf«e»", "+caf«é»"]),
            ("a\nb\n", "a\r\nb\n", ["-a«»", r"+a«\r»", " b"]),
        ):
            self.assertEqual(shown(before, after), expected)

    def test_notes(self) -> None:
        """A note tells what the lines cannot show, also beside other changes."""
        for before, after, fact in (
            ("a\nb\n", "a\r\nc\r\n", "LF becomes CRLF"),
            ("a\n", "b", "at the end is removed"),
            (None, "", "new value is empty"),
            ("", None, "old value is empty"),
            (numbered(100), numbered(100, "new"), "80 more lines added"),
            (numbered(1000), numbered(1000).replace("0\n", "x\n"), "from line 201"),
            (numbered(99).replace("\n", ","), numbered(99).replace("0\n", "x\n").replace("\n", ","), "more diff"),
        ):
            self.assertIn(fact, shown(before, after)[-1])

    def test_binary(self) -> None:
        """Binary values are shown where they begin to differ."""
        _, removed, added = line_diff(b"\xff" * 4097 + b"\1", b"\xff" * 4097 + b"\2")
        self.assertEqual([removed.pieces, added.pieces], [("00001000: ff ", each, "") for each in ("01", "02")])

    @slow
    @settings(max_examples=500)
    @given(VALUES, st.none() | VALUES, st.none() | VALUES, VALUES)
    def test_different_values_always_look_different(
        self, head: bytes, old: bytes | None, new: bytes | None, tail: bytes
    ) -> None:
        """Even without colours, a diff shows a difference, and not the same one as its reverse. It is printable."""
        before, after = (each if each is None else head + each + tail for each in (old, new))

        def visible(first: bytes | None, second: bytes | None) -> list[str]:
            lines = [SIGNS[each.mark] + "".join(each.pieces) for each in line_diff(first, second)]
            self.assertTrue("".join(lines).isprintable())
            return [unicodedata.normalize("NFC", each).rstrip() for each in lines]

        if before == after:
            self.assertEqual(visible(before, after), [])
        else:
            self.assertNotEqual(visible(before, after), visible(after, before))

    @given(st.lists(st.sampled_from("abcdefgh"), max_size=80), st.lists(st.sampled_from("abcdefgh"), max_size=80))
    def test_gaps(self, old: list[str], new: list[str]) -> None:
        """The gaps turn the old sequence into the new one."""
        patched = list(old)
        for gap in reversed(list(diff_hunks(old, new))):
            patched[gap.old_start : gap.old_end] = gap.new_of(new)
        self.assertEqual(patched, new)

    @slow
    def test_bounded(self) -> None:
        """Large repetitive values, for which difflib needs hours, give a small diff."""
        for before, after in repetitive_values():
            lines = line_diff(before, after)
            self.assertLess(len(lines), 8 * PREVIEW.changed_lines)
            self.assertLess(max(len("".join(each.pieces)) for each in lines), 4000)
