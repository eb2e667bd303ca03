"""Tests for twistedkv.gocompat.words."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.gocompat.words import parse_int, split_words, unescape


class WordsTests(SynchronousTestCase):
    def test_quotes_keep_spaces_together(self) -> None:
        """A word ends at a space, unless it is in quotes."""
        self.assertEqual(split_words("""put key "a b" 'c "d"' e'f  """), ["put", "key", "a b", 'c "d"', "e'f"])

    def test_only_the_spaces_of_go_separate_words(self) -> None:
        """Go's ``\\s`` has five characters; Python's has all spaces of Unicode."""
        spaces = [chr(code) for code in range(0x3001) if chr(code).isspace()]
        self.assertEqual([space for space in spaces if split_words(f"a{space}b") != [f"a{space}b"]], list("\t\n\f\r "))

    def test_escapes_are_gos(self) -> None:
        """In double quotes, Go's escapes stand for characters and bytes."""
        text = unescape(r'"\x00\377\n\"\\\u00e4\U0001f600ä"')
        self.assertEqual(text.encode("utf-8", "surrogateescape"), b'\0\xff\n"\\' + "ä😀ä".encode())
        for invalid in (r'"\q"', r'"\x1"', r'"\400"', r'"\ud800"', r"'\'"):
            with self.subTest(invalid):
                self.assertRaises(ValueError, unescape, invalid)

    def test_numbers_have_64_bits(self) -> None:
        """Numbers that Go's ParseInt refuses are refused with its message."""
        self.assertEqual([parse_int("-12"), parse_int("7fffffffffffffff", 16)], [-12, (1 << 63) - 1])
        for text, base, message in (
            ("", 10, "invalid syntax"),
            ("1_0", 10, "invalid syntax"),
            ("0x10", 16, "invalid syntax"),
            ("8000000000000000", 16, "value out of range"),
        ):
            with self.subTest(text):
                error = self.assertRaises(ValueError, parse_int, text, base)
                self.assertEqual(str(error), f'strconv.ParseInt: parsing "{text}": {message}')
