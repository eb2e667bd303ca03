"""The decoding of users' files."""

from codecs import BOM_UTF8

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.files.decoding import DecodingError, decode_pieces, decode_text

TEXT = "a=1\r\n城=杭州\n"


def bytewise(data, encoding="UTF-8"):
    return "".join(decode_pieces((bytes([byte]) for byte in data), encoding))


class DecodingTests(SynchronousTestCase):
    def test_byte_order_mark_decides(self):
        self.assertEqual(decode_text(TEXT.encode()), TEXT)
        for encoding in ("utf-8", "utf-16-le", "utf-16-be"):
            data = f"\ufeff{TEXT}".encode(encoding)
            self.assertEqual((decode_text(data), bytewise(data), bytewise(data, "latin-1")), (TEXT,) * 3)

    def test_names_of_python(self):
        for encoding in ("GBK", "big5", "UTF-16", "utf_16_be", "utf_32", "utf-8-sig"):
            self.assertEqual(bytewise(TEXT.encode(encoding), encoding), TEXT)
        self.assertEqual(bytewise(b"\x80", "latin-1"), "\x80")  # Browsers read this name as windows-1252.

    def test_error_has_the_line(self):
        for data, encoding, line in (
            ("a\nb\nGyőr".encode("cp1250"), "UTF-8", 3),
            (BOM_UTF8 + b"a\n\xfc\n", "latin-1", 2),
            (b"a\r\nb\xff", "gbk", 2),
            (b"a\n\x81", "cp1252", 2),
            (TEXT.encode("utf-16")[:-1], "UTF-8", 2),
            (TEXT.encode("utf-16-be"), "utf-16", 1),
            ("a=1".encode("utf-16-le"), "UTF-8", 1),
            ("a=1".encode("utf-32"), "UTF-8", 1),
            (b"a\nb\n\0", "UTF-8", 3),
        ):
            self.assertEqual(self.assertRaises(DecodingError, bytewise, data, encoding).line, line, data)
            self.assertEqual(self.assertRaises(DecodingError, list, decode_pieces([data], encoding)).line, line, data)
