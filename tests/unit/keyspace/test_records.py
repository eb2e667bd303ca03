"""The files of ``export`` and ``import``."""

import codecs
import json
import re

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.imports import FileCase, exported, read, values
from twistedkv.keyspace.exporting import json_format, yaml_format
from twistedkv.pb.kv_pb2 import KeyValue

_PIECES = (*"\0\t\n\r \x7f\x85\u2028\u3000\ufeff#'\"\\[{*&!|0.e", "- ", ": ", "---", "<<", "key", "true", "😀")
_TEXT = st.text(max_size=20) | st.lists(st.sampled_from(_PIECES), max_size=8).map("".join)
_BYTES = st.binary(max_size=20) | _TEXT.map(str.encode)


class RecordTests(FileCase):
    @settings(max_examples=150)
    @given(st.lists(st.builds(KeyValue, key=_BYTES.filter(bool), value=_BYTES, lease=st.sampled_from([0, 1]))))
    def test_what_is_written_can_be_read(self, pairs: list[KeyValue]) -> None:
        """Both formats keep any bytes, in a pipe and in a file. JSON does so even if its file is named as YAML."""
        for export_format, names in (json_format(), ("-", "a.json", "a.yaml")), (yaml_format(), ("-", "a.yaml")):
            for name in names:
                self.assertEqual(read(exported(export_format, pairs), name), pairs)

    def test_yaml_for_other_parsers(self) -> None:
        """Strings are in quotes if any version of YAML would read them as something else."""
        for text in (
            "08540",
            "12e4567",
            "0o644",
            "1e-3",
            "8080",
            "-.5e3",
            "+0X1F",
            "0b1",
            "1e1_0",
            "y",
            "N",
            "a\u2028b",
        ):
            written = yaml_format().write(KeyValue(key=text.encode(), value=text.encode()))
            self.assertEqual(len(re.findall(r"(?m)(?:key|value): ['\"].*['\"]$", written)), 2, written)
        self.assertEqual(yaml_format().write(KeyValue(key=b"a", value=b"1.2.3")), "- key: a\n  value: 1.2.3\n")

    def test_written_by_hand(self) -> None:
        """A mapping of keys to values is enough. In YAML, values are taken as they are written."""
        self.assertEqual(
            read(b"/a: 5\n/b: true\n/c: |\n  x\n  y\n", "a.yaml"),
            [KeyValue(key=b"/a", value=b"5"), KeyValue(key=b"/b", value=b"true"), KeyValue(key=b"/c", value=b"x\ny\n")],
        )
        self.assertEqual(
            read(b'{"/a": "5", "/b": {"x": [1]}}'),
            [KeyValue(key=b"/a", value=b"5"), KeyValue(key=b"/b", value=b'{"x": [1]}')],
        )
        self.assertEqual(
            read(b'{"key": "a", "value": "b"}\n{"key": "c", "value": "d"}'),
            [KeyValue(key=b"a", value=b"b"), KeyValue(key=b"c", value=b"d")],
        )
        self.assertEqual(read(b" \n"), [])

    def test_dumps_of_other_programs(self) -> None:
        """The records of etcd and Consul are decoded."""
        pair = '{"key": "YS9i", "mod_revision": 2, "value": "MjU="}'
        for text in (
            f'{{"header": {{"revision": 2}}, "kvs": [{pair}], "count": 1}}',
            f"[{pair}]",
            '[{"key": "a/b", "flags": 0, "value": "MjU="}]',
            '[{"Key": "a/b", "Flags": 0, "Value": "MjU="}]',
            '[{"Key": "a/b", "Value": "25"}]',
        ):
            self.assertEqual(values(text), {"a/b": "25"}, text)

    def test_flags_of_consul(self) -> None:
        """Flags become a key of their own, which follows the new name of its key. Invalid ones are refused."""
        flags = {"a/1": 2**64 - 1, "a/2": 0, "b": 7}
        records = [{"key": key, "flags": number, "value": "MjU="} for key, number in flags.items()]
        expected = {"x/1": "25", "consul/key-attributes/x/1": '{"Flags":18446744073709551615}', "x/2": "25"}
        self.assertEqual(values(json.dumps(records), old=b"a/", new=b"x/"), expected)
        for invalid in (2**64, -1, 1.5, "x", [1]):
            self.assertIn("flags", self.refusal(json.dumps([records[0] | {"flags": invalid}])))

    def test_values_of_consul_are_base64(self) -> None:
        def consul(*texts):
            return json.dumps([{"key": str(number), "flags": 0, "value": text} for number, text in enumerate(texts)])

        found = [each.value for each in read(consul("////", None, "", "YWJj"))]
        self.assertEqual(found, [b"\xff\xff\xff", b"", b"", b"abc"])
        self.assertIn("record 2", self.refusal(consul("", "hunter2")))

    def test_yaml_as_values(self) -> None:
        """Nested YAML cannot be stored as JSON values."""
        self.refusal("a:\n  b: 1\n", "a.yaml", nested="values")
        found = values("a: !!str 1\nb: !!binary |\n  YW\n  Jj\n", "a.yaml", nested="values")
        self.assertEqual(found, {"a": "1", "b": "abc"})

    def test_repeated_names(self) -> None:
        """The error has both lines, also beyond the first piece of the file that is read."""
        records = '{"key": "a", "value": "b"}\n' * 12_000
        for text, name, lines in (
            ('{"db": {"a": "{"},\n"log": {"db": 1, "a": "db"},\n"\\u0064b": "hunter2"}', "a.json", (3, 1)),
            (records + '{"key": "a",\n"value": {"b": 1,\n"b": 2}}', "-", (12_003, 12_002)),
            ("a:\n  hunter2: 1\n  c: 1\n  'hunter2': 2", "a.yaml", (4, 2)),
            ("a: [1, 2]\n---\na: [3]\n", "a.yaml", (1, 3)),
        ):
            self.assertEqual(tuple(map(int, re.findall(r"line (\d+)", self.refusal(text, name)))), lines)
        self.assertEqual(values("---\n---\n<<: {a: 1}\n<<: {b: 1}\na: 2\n---\n", "a.yaml"), {"a": "2", "b": "1"})

    def test_comments_in_json(self) -> None:
        for text in ('{\n// a\n"b": 1}', '{"b": 1\n/* a */}', '\n// a\n{"b": 1}', '{"b": 1}\n# a'):
            self.assertRegex(self.refusal(text, "a.json"), "line 2.*comment")

    def test_values_stay_as_written(self) -> None:
        """No syntax turns a value into a number, a boolean or a date."""
        numbers = ["1.10", "1e3", "-0", "null", "true", "9" * 5000]
        for value in numbers:
            self.assertEqual(values(f'{{"a": {value}, "b": [{value}]}}'), {"a": value, "b": f"[{value}]"})
            self.assertEqual(values(f'[{{"key": "a", "value": {value}}}]'), {"a": value})
            self.assertEqual(values(f'{{"a": {{"b": {value}}}}}', nested="keys"), {"a/b": value})
        for value in (*numbers, "010", "no", "2026-01-02", "~"):
            self.assertEqual(values(f"a:\n  b: {value}\n", "a.yaml"), {"a/b": value})
            self.assertEqual(values(f"a={value}\n", ".env"), {"a": value})

    def test_settings(self) -> None:
        """YAML may have lists and merges, and a .env file quotes and comments."""
        self.assertEqual(
            values("a: &a {x: 1, y: [p]}\nb: {x: 2, <<: *a}\n", "a.yaml"),
            {"a/x": "1", "a/y/0": "p", "b/x": "2", "b/y/0": "p"},
        )
        self.assertEqual(values('{"a": {"b":1.0}}', nested="values"), {"a": '{"b":1.0}'})
        text = "# note\r\nexport A = x y # note\r\nB='$A #\\n'\nC=\"1\\n2\n3\"\nD=\nE=#fff\n"
        expected = {"A": "x y", "B": "$A #\\n", "C": "1\n2\n3", "D": "", "E": "#fff"}
        self.check(text.replace("\r", ""), ".env", expected)

    def test_saved_by_another_editor(self) -> None:
        """A byte order mark and Windows' line ends do not matter."""
        pairs = [KeyValue(key=b"a", value=b"\xff"), KeyValue(key=b"b", value=b"")]
        for export_format in (json_format(), yaml_format()):
            self.assertEqual(read(codecs.BOM_UTF8 + exported(export_format, pairs).replace(b"\n", b"\r\n")), pairs)

    def test_syntax_errors_name_their_line(self) -> None:
        """A syntax error names its line, also beyond the first piece of the file that is read."""
        record, item = b'{"key": "a", "value": "b"},\n', b"- {key: a, value: b}\n"
        for text, line in (
            (b'{\r\n  "a": "1"\r\n  "b": "2"\r\n}', 3),
            (b'{\n  "a": "1",\n  "b": "2}', 3),
            (b"[\n" + record * 12_000 + b'{"key": a}]', 12_002),
            (b"[\n" + record * 12_000 + b'{"key": "\xe4"}]', 12_002),
            (item * 2_000 + b"- \xe4", 2_001),
            (item * 2_000 + b"- \x07", 2_001),
        ):
            self.assertRegex(self.refusal(text), rf"line {line}\b", text[-20:])
        for text, name, line in (
            ("a: 1\nb: c: hunter2", "a.yaml", 2),
            ("a: 1\nb: *hunter2", "a.yaml", 2),
            ("a:\n\tb: hunter2", "a.yaml", 2),
            ('a: "hunter2\nb: 1\n', "a.yaml", 1),
            ('[a]\nb = "1"\nc = "hunter2', "a.toml", 3),
            (b"A=1\nB=\xe4\n", ".env", 2),
            ('A=1\nB="hunter2\n', ".env", 2),
        ):
            self.assertRegex(self.refusal(text, name), rf"line {line}\b", text)

    def test_settings_named_key_and_value_are_not_a_record(self) -> None:
        found = values('{"key": "abc123", "value": "x", "timeout": 5}')
        self.assertEqual(found, {"key": "abc123", "value": "x", "timeout": "5"})
        self.assertEqual(values('{"key": "a", "value": "x", "lease": 5}'), {"a": "x"})

    def test_json_lines_are_records_even_if_there_is_one(self) -> None:
        self.assertEqual(values('{"key": "a", "value": "x", "ttl": 1}\n', "keys.jsonl"), {"a": "x"})

    def test_settings_named_header_are_not_a_response(self) -> None:
        self.assertEqual(values("header: {revision: 2}\ntitle: a", "a.yaml"), {"header/revision": "2", "title": "a"})

    def test_other_fields_of_records_get_one_warning(self) -> None:
        warnings = []
        pairs = read('{"key": "a", "value": "x", "note": 1}\n' * 2, warn=warnings.append)
        self.assertEqual([pair.key for pair in pairs], [b"a", b"a"])
        self.assertEqual(["note" in text for text in warnings], [True])

    def test_damaged(self) -> None:
        """The error says where."""
        for text, where in (
            (b'[{"key": "a", "value": "b"}, {"key": ', "record 2"),
            (b'[{"key": "a", "value": "b"},\n', "incomplete: it ends after record 1"),
            (b'[{"key": "a", "value_base64": "b"}]', "record 1 has invalid base64"),
            (b'[{"key": "a", "value_base64": 5}]', "record 1 has invalid base64"),
            (b'{"a": "\\ud800"}', "other half"),
            ("a: !!binary ü".encode(), "line 1: invalid base64"),
            (b"a: !!binary YW*Jj", "line 1: invalid base64"),
            (b"a: 1\nb: !Ref c", "line 2: tags"),
            (b"a: !Join [b, c]", "line 1: tags"),
            (b"--- !Settings\na: b", "line 1: tags"),
            (b'{"kvs": [{"key": "YQ==", "value": "YQ=="}], "more": true, "count": 9}', "--limit"),
            (b"[5]", "record 1 is not an object"),
            (b"- key: a\n  value: b\n- key: c\n", "line 3 lacks"),
            (b"- key: a\n  value: [b]\n", "line 1 has a value that is not text"),
            (b'{"db": {"host": "a"}}', "--nested=keys"),
            (b'{"header": {"revision": 2}, "kvs": [{"key": "YQ=="}]}', "--keys-only"),
            (b'{"header": {"revision": 2}, "count": 1}', "--count-only"),
            (b'{"header": {"cluster_id": 2}, "deleted": 1}', "another command"),
            (b'[{"name": "a", "value": "b"}]', "record 1 lacks"),
            (b'[{"host": "a"}, {"host": "b"}]', "record 1 lacks"),
            (b"a: b: c", "mapping values are not allowed"),
            (b'[{"key": "\xff"}]', "not UTF-8"),
        ):
            self.assertIn(where, self.refusal(text, "a.json" if text[0] in b"[{" else "a.yaml"))
