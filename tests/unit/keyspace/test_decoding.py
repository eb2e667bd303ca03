"""The encodings of files for ``import``, and Unicode spaces in their indentation."""

import io
from codecs import BOM_UTF8

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.keyspace.records import RecordError, yaml_format
from twistedkv.keyspace.transfer import ImportSource
from twistedkv.pb.kv_pb2 import KeyValue

SPACES = ("\u3000", "\xa0", "\u2003", "\u202f", "\u200b")


class ImportCase(SynchronousTestCase):
    def read(self, content: str | bytes, name: str = "a.properties", encoding: str | None = None) -> dict[str, str]:
        self.warnings: list[str] = []
        file = io.BufferedReader(io.BytesIO(content.encode() if isinstance(content, str) else content))
        pairs = ImportSource(name, b"", b"", None, encoding).records(file, self.warnings.append)
        return {pair.key.decode(): pair.value.decode() for pair in pairs}

    def refusal(self, content: str | bytes, name: str = "a.properties", encoding: str | None = None) -> str:
        error = str(self.assertRaises(RecordError, self.read, content, name, encoding))
        self.assertNotIn("hunter2", error)
        return error


class PropertiesTests(ImportCase):
    def test_comments_do_not_decide(self) -> None:
        """Settings keep their text whatever the encoding of the comments is."""
        for comment in ("# 数据库\n".encode("gbk"), " ! größe\r".encode("latin-1"), "#表\r\n".encode("shift_jis")):
            for value, encoding, count in (("杭州", "utf-8", 0), ("x", "ascii", 0), ("größe", "latin-1", 1)):
                self.assertEqual(self.read(comment + f"a={value}\n".encode(encoding) + comment), {"a": value})
                self.assertEqual(len(self.warnings), count)
            self.assertEqual(self.read(BOM_UTF8 + comment + "a=杭州".encode()), {"a": "杭州"})

    def test_continued_line_is_no_comment(self) -> None:
        self.assertEqual(self.read(b"a=1\\\n  #\xfc"), {"a": "1#ü"})

    def test_latin_1(self) -> None:
        """Western European text is read with a warning that names the option."""
        for value in (
            *("Größe", "äöüÄÖÜß", "«\xa0Été créé\xa0»\xa0:", "CAFÉ\xa0! thé", "AÇÃO, ações", "¡¿Él?!", "hääyö", "æøå"),
            *("Þú þýðir óþægilegt", "±½°C", "§§ 3", "£½", "W/(m²·K)", "Café®", "»Gruß«"),
            *("äöüßéèêàçñ", "àáâãäåæçèéêëìíîï", "Nestlé©", "©Éditions", "café²", "«PÅ»", "«IRMÃ»"),
        ):
            self.assertEqual(self.read(f"a={value}".encode("latin-1")), {"a": value})
            self.assertIn("--encoding", self.warnings[0])

    def test_other_encodings(self) -> None:
        """Other text is refused with its line, and is read if its encoding is named."""
        for value, encoding in (
            *(("杭州", "gbk"), ("北京", "gb18030"), ("資料庫", "big5"), ("東京", "shift_jis"), ("東京", "euc-jp")),
            *(("서울", "euc-kr"), ("Да", "cp1251"), ("Да", "koi8-r"), ("Αθήνα", "cp1253"), ("שלום", "cp1255")),
            *(("نعم", "cp1256"), ("สวัสดี", "cp874"), ("5 €", "cp1252"), ("“a”", "cp1252")),
        ):
            data = f"# note\r\na=1\rb=hunter2 {value}\n".encode(encoding)
            self.assertRegex(self.refusal(data), "line 3.*--encoding")
            self.assertEqual(self.read(data, encoding=encoding)["b"], f"hunter2 {value}")
            self.assertEqual(self.read(data, encoding="latin-1")["b"].encode("latin-1"), data[14:-1])

    def test_partly_utf_8(self) -> None:
        """No encoding fits a file whose settings have two."""
        for value in ("ü", "à", "«", "š", "杭州", "Да"):
            self.assertRegex(self.refusal(f"a={value}\n".encode() + b"b=\xfc"), "line 2.*line 1")
        self.assertIn("line 2", self.refusal(BOM_UTF8 + b"a=1\nb=\xfc"))


class NamedEncodingTests(ImportCase):
    def test_every_syntax(self) -> None:
        """The encoding applies before the syntax is recognized, with or without a byte order mark."""
        for text in ('{"城": "杭州"}', "城: 杭州", "城=杭州", "; a\n城 = 杭州", '[{"key": "城", "value": "杭州"}]'):
            for encoding in ("GBK", "big5", "UTF-16", "utf-16-be", "utf_32", "utf-8-sig"):
                self.assertEqual(self.read(text.encode(encoding), "-", encoding), {"城": "杭州"})
            for encoding in ("utf-8", "utf-16-le", "gb18030"):
                self.assertEqual(self.read(f"\ufeff{text}".encode(encoding), "-", encoding), {"城": "杭州"})

    def test_undecodable(self) -> None:
        self.assertIn("line 2", self.refusal(b"a=1\r\nb=hunter2\xff", "-", "gbk"))
        self.assertIn("line 2", self.refusal("a=1\nb=hunter2".encode("utf-16")[:-1], "-", "utf-16"))
        self.assertRegex(self.refusal(b"a=1\nb=hunter2\xff", "a.env"), "line 2.*--encoding")

    def test_byte_order_mark(self) -> None:
        """The byte order is not guessed, and a mark that contradicts the encoding is not stored."""
        self.assertIn("utf-16-be", self.refusal("a=1".encode("utf-16-be"), encoding="utf-16"))
        self.assertIn("line 1", self.refusal(BOM_UTF8 + b"a=1", encoding="latin-1"))


class IndentationTests(ImportCase):
    def test_yaml(self) -> None:
        """A Unicode space before a name, an item or a comment is an error. In these texts, _ stands for it."""
        for text in (
            *("a:\n__b: hunter2", "a:\n  _b: 1", "a:\n_ b: 1", "a:\n__- b\n__- c", "a:\n  _- b", "a:\n- _b: 1"),
            *("a: 1\n _# note", "a: 1\n_# note\nb: 2", "a: 1\n  _\n", "a: [\n_b]", 'a:\n  _"b": 1'),
        ):
            for space in SPACES:
                self.assertRegex(self.refusal(text.replace("_", space), "a.yaml"), "^line 2 .*indent", text)

    def test_yaml_after_text(self) -> None:
        for text in ("a: |\n  _- b\n_c: 1", 'a: "b\n_c"\n_d: 1', "a: 'b\u2028_c'\n_d: 1"):
            self.assertRegex(self.refusal(text.replace("_", "\u3000"), "a.yaml"), "^line 3 ", text)

    def test_concatenated_yaml_files(self) -> None:
        self.assertEqual(self.read("\ufeffa: 1\n\ufeff# note\nb: 2", "a.yaml"), {"a": "1", "b": "2"})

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
                self.assertEqual(self.read(text.replace("_", space), "a.yaml"), expected)

    @given(st.lists(st.sampled_from([*SPACES, *" \n\x85\u2028\ufeff#'a", "- ", ": "]), min_size=1).map("".join))
    def test_export(self, text: str) -> None:
        """Whatever export writes can be imported."""
        written = yaml_format().write(KeyValue(key=text.encode(), value=text.encode()))
        self.assertEqual(self.read(written, "a.yaml"), {text: text})

    def test_settings(self) -> None:
        """No other syntax stores a name that begins with such a space, unless it is escaped."""
        for space in SPACES:
            for name in ("a.properties", "a.toml"):
                self.assertIn("line 2", self.refusal(f"a=1\n {space}b=2", name))
        for name in ("a.ini", "a.env"):
            self.assertEqual(self.read("a=1\n\u3000b=2", name), {"a": "1", "b": "2"})
            self.assertIn("line 2", self.refusal("a=1\n\u200bb=2", name))
        self.assertEqual(self.read("\\u3000a=\u3000b\\\n\u3000c"), {"\u3000a": "\u3000b\u3000c"})

    def test_blank_line_of_properties(self) -> None:
        """Java makes a key of a line that has only such a space, so there is a warning."""
        self.read("a=1\n\xa0\n")
        self.assertIn("line 2", self.warnings[0])
