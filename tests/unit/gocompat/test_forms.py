"""Forms are parsed like in Go: values, errors, and the time for large ones."""

from string import hexdigits
from urllib.parse import quote_from_bytes

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.measurement.work import lines_of
from tests.support.measurement.worstcases import large_forms
from twistedkv.gocompat.forms import (
    FORM_TYPE,
    MAX_BODY_BYTES,
    MAX_PAIRS,
    FormError,
    FormReader,
    is_form,
    parse_bool,
    parse_uint,
    plain_value,
)

NAMES = ("value", "ttl", "dir")
FORM = FormReader(NAMES)


def by_the_book(data: bytes) -> dict[str, str]:
    """Go's ``parseQuery``, written in the obvious way."""
    form: dict[str, str] = {}
    for pair in data.split(b"&"):
        if b";" in pair:
            raise ValueError("a semicolon")
        parts = [unescaped(part) for part in pair.split(b"=", 1)]
        if parts[0] in NAMES:
            form.setdefault(parts[0], parts[1] if len(parts) > 1 else "")
    return form


def unescaped(data: bytes) -> str:
    """Decode a name or value."""
    out = bytearray()
    position = 0
    while position < len(data):
        if data[position] == ord("%"):
            digits = data[position + 1 : position + 3].decode("latin-1")
            if len(digits) < 2 or not set(digits) <= set(hexdigits):
                raise ValueError("not an escape")
            out.append(int(digits, 16))
            position += 3
        else:
            out.append(ord(" ") if data[position] == ord("+") else data[position])
            position += 1
    return bytes(out).decode("utf-8", "surrogateescape")


class PairsTests(SynchronousTestCase):
    def test_first_value_counts(self) -> None:
        """The first value of a name counts, and a name without "=" has an empty value."""
        for data, expected in (
            (b"", {}),
            (b"value=bar", {"value": "bar"}),
            (b"value", {"value": ""}),
            (b"value=1&value=2", {"value": "1"}),
            (b"value&value=2", {"value": ""}),
            (b"value=1&ttl=2&&&dir&value=%3B", {"value": "1", "ttl": "2", "dir": ""}),
            (b"value=a=b", {"value": "a=b"}),
            (b"value=a+b%2Bc", {"value": "a b+c"}),
            (b"VALUE=1&values=2&xvalue=3&value1&=value", {}),
            (b"val%75e=1&%74%74%6C=2&d%69r=%C3%a9", {"value": "1", "ttl": "2", "dir": "\xe9"}),
            (b"val%55e=1&%2574tl=2", {}),
            (b"value=%ff\xfe", {"value": "\udcff\udcfe"}),
            (b"value=%5Cx41\\n\\%0A", {"value": "\\x41\\n\\\n"}),
            (b"value=1?ttl=2", {"value": "1?ttl=2"}),
            (b"value=a\r\nb", {"value": "a\r\nb"}),
        ):
            self.assertEqual(FORM.pairs(data), expected, data)

    def test_invalid_escapes(self) -> None:
        """The error shows the first invalid escape: three bytes, or the rest of the name or value."""
        for data, shown in (
            (b"value=%zz", '"%zz"'),
            (b"%zz=1", '"%zz"'),
            (b"value=%", '"%"'),
            (b"value=%4", '"%4"'),
            (b"value=%4&ttl=1", '"%4"'),
            (b"%=1", '"%"'),
            (b"x%4=1", '"%4"'),
            (b"x=%=1", '"%=1"'),
            (b"x=%4=1", '"%4="'),
            (b"x=%41&y=%yy&z=%zz", '"%yy"'),
            (b'x=%"\xff', '"%\\"\\xff"'),
        ):
            error = self.assertRaises(FormError, FORM.pairs, data)
            self.assertEqual(str(error), f"invalid URL escape {shown}")

    def test_semicolons_and_too_many_pairs_are_rejected(self) -> None:
        """Semicolons and too many pairs are errors, which take precedence over invalid escapes."""
        for data in (b"value=1;ttl=2", b";", b"%zz&a;b", b"value=1&;"):
            self.assertEqual(
                str(self.assertRaises(FormError, FORM.pairs, data)), "invalid semicolon separator in query"
            )
        self.assertEqual(FORM.pairs(b"value=1" + b"&" * (MAX_PAIRS - 1)), {"value": "1"})
        error = self.assertRaises(FormError, FORM.pairs, b"%zz;" + b"&" * MAX_PAIRS)
        self.assertEqual(str(error), "number of URL query parameters exceeded limit")

    @given(
        st.lists(st.sampled_from((*b"&;=+\\xvalue=%41", b"value=", b"ttl", b"%2", b"&", b"%76", b"\xff")), max_size=30)
    )
    @settings(max_examples=150)
    def test_same_result_as_the_obvious_implementation(self, parts: list[int | bytes]) -> None:
        """Any input gives the same result as the obvious implementation."""
        data = b"".join(bytes((part,)) if isinstance(part, int) else part for part in parts)
        try:
            form = FORM.pairs(data)
        except FormError:
            self.assertRaises(ValueError, by_the_book, data)
        else:
            self.assertEqual(form, by_the_book(data))

    @given(st.lists(st.sampled_from((b"&", b";", b"=", b"+", b"%41", b"%", b"value", b"\xff", b"a")), max_size=5))
    @settings(max_examples=150)
    def test_plain_values(self, parts: list[bytes]) -> None:
        """A value that is taken without decoding is the one that decoding would give."""
        data = b"value=" + b"".join(parts)
        value = plain_value(b"value=", data)
        if value is not None:
            self.assertEqual({"value": value.decode("utf-8", "surrogateescape")}, by_the_book(data))
        self.assertEqual(value is None, any(part in (b"&", b";", b"+", b"%41", b"%") for part in parts))
        self.assertIsNone(plain_value(b"ttl=", data))

    def test_a_long_plain_value(self) -> None:
        """A form that is too long has no plain value, so that :class:`FormReader` refuses it."""
        for size, is_plain in ((MAX_BODY_BYTES, True), (MAX_BODY_BYTES + 1, False)):
            self.assertEqual(plain_value(b"value=", b"value=".ljust(size, b"x")) is not None, is_plain)

    @given(st.binary(max_size=60))
    def test_any_value_can_be_escaped(self, value: bytes) -> None:
        """Any value that a client escapes is restored byte by byte."""
        form = FORM.pairs(b"ttl=1&value=" + quote_from_bytes(value, safe="").encode("ascii"))
        self.assertEqual(form["value"].encode("utf-8", "surrogateescape"), value)

    def test_large_forms_are_parsed_quickly(self) -> None:
        """Parsing blocks the member, so no loop in Python visits each byte or each escape."""
        for form in large_forms():
            self.assertLess(lines_of(FORM.pairs, form), len(form) / 10, form[:20])


class ReadTests(SynchronousTestCase):
    def test_body_takes_precedence_over_query(self) -> None:
        """For each name, values in the body take precedence over those in the query."""
        form = FORM.read("PUT", FORM_TYPE, b"value=body&ttl=", b"value=query&ttl=5&dir=true")
        self.assertEqual(form, {"value": "body", "ttl": "", "dir": "true"})

    def test_only_forms_in_bodies_are_read(self) -> None:
        """Only bodies of POST, PUT and PATCH with the right content type are parsed; others are ignored."""
        for method, kind, read in (
            ("PUT", FORM_TYPE, True),
            ("POST", FORM_TYPE, True),
            ("PATCH", FORM_TYPE, True),
            ("PUT", "Application/X-WWW-form-urlencoded ; charset=utf-8", True),
            ("PUT", f'{FORM_TYPE};a="x;\\"y";B=z; ', True),
            ("PUT", f"{FORM_TYPE}; ;", False),
            ("GET", FORM_TYPE, False),
            ("DELETE", FORM_TYPE, False),
            ("HEAD", ";;", False),
            ("PUT", "", False),
            ("PUT", "text/plain", False),
            ("PUT", "form", False),
            ("PUT", "multipart/form-data; boundary=B", False),
            ("PUT", "application/json", False),
        ):
            if kind.endswith("; ;"):
                self.assertRaises(FormError, is_form, kind)
                continue
            form = FORM.read(method, kind, b"value=body", b"dir=1")
            self.assertEqual(form.get("value"), "body" if read else None, (method, kind))
            self.assertEqual(form["dir"], "1")

    def test_invalid_content_types(self) -> None:
        """Invalid content types give Go's error messages, even without a body."""
        for kind, words in (
            (";;", "no media type"),
            (" ", "no media type"),
            ("a b", "expected slash after first token"),
            ("a/", "expected token after slash"),
            ("a/b/c", "unexpected content after media subtype"),
            (f"{FORM_TYPE}; charset", "invalid media parameter"),
            (f"{FORM_TYPE}; =x", "invalid media parameter"),
            (f'{FORM_TYPE}; a="x', "invalid media parameter"),
            (f"{FORM_TYPE}; a=b c", "invalid media parameter"),
            (f"{FORM_TYPE}; a=b; A=c", "duplicate parameter name"),
        ):
            error = self.assertRaises(FormError, FORM.read, "PUT", kind, b"", b"")
            self.assertEqual(str(error), f"mime: {words}", kind)

    def test_order_of_errors(self) -> None:
        """Errors in the content type are reported first, then those in the body, then those in the query."""
        for kind, body, shown in (
            (FORM_TYPE, b"value=%yy", 'invalid URL escape "%yy"'),
            (FORM_TYPE, b"value=1", 'invalid URL escape "%zz"'),
            (f"{FORM_TYPE}; x", b"value=%yy", "mime: invalid media parameter"),
        ):
            error = self.assertRaises(FormError, FORM.read, "PUT", kind, body, b"x=%zz")
            self.assertEqual(str(error), shown)

    def test_maximum_body_size(self) -> None:
        """A body may have exactly ten megabytes, but not more."""
        value = b"x" * (MAX_BODY_BYTES - len(b"value="))
        self.assertEqual(len(FORM.read("PUT", FORM_TYPE, b"value=" + value, b"")["value"]), len(value))
        error = self.assertRaises(FormError, FORM.read, "PUT", FORM_TYPE, b"value=" + value + b"x", b"")
        self.assertEqual(str(error), "http: POST too large")
        self.assertEqual(FORM.read("PUT", "text/plain", b"value=" + value + b"x", b""), {})


class NumbersTests(SynchronousTestCase):
    def test_booleans(self) -> None:
        """Booleans have Go's twelve spellings, and no others."""
        self.assertEqual([parse_bool(text) for text in ("1", "t", "T", "true", "TRUE", "True")], [True] * 6)
        self.assertEqual([parse_bool(text) for text in ("0", "f", "F", "false", "FALSE", "False")], [False] * 6)
        for text in ("", "tRUE", "yes", "2", "+1", " true", "01"):
            self.assertRaises(ValueError, parse_bool, text)

    def test_integers(self) -> None:
        """Integers consist of digits, with any number of leading zeros, and have up to 64 bits."""
        for text, value in (("0", 0), ("007", 7), ("18446744073709551615", 2**64 - 1), ("0" * 5000 + "9", 9)):
            self.assertEqual(parse_uint(text), value)
        for text in (
            "",
            "-1",
            "+1",
            " 1",
            "1 ",
            "1_0",
            "0x1",
            "1.5",
            "1e3",
            "\u0661",
            "18446744073709551616",
            "9" * 5000,
        ):
            self.assertRaises(ValueError, parse_uint, text)
