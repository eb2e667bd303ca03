"""The files of ``export`` and ``import``."""

import codecs
import io
import json

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.keyspace.records import ExportFormat, RecordError, json_format, read_records, yaml_format
from twistedkv.pb.kv_pb2 import KeyValue

_BYTES = st.binary(max_size=20) | st.text(max_size=20).map(str.encode)


def written(export_format: ExportFormat, pairs: list[KeyValue]) -> bytes:
    return (
        export_format.begin + export_format.between.join(map(export_format.write, pairs)) + export_format.end
    ).encode()


def read(text: bytes, nested=None) -> list[KeyValue]:
    return list(read_records(io.BufferedReader(io.BytesIO(text)), nested=nested))


def values(text, nested=None):
    return {each.key.decode(): each.value.decode() for each in read(text.encode(), nested)}


class RecordTests(SynchronousTestCase):
    @settings(max_examples=40)
    @given(st.lists(st.builds(KeyValue, key=_BYTES, value=_BYTES, lease=st.sampled_from([0, 1]))))
    def test_what_is_written_can_be_read(self, pairs: list[KeyValue]) -> None:
        """The JSON and the YAML format both keep any bytes."""
        for export_format in (json_format(), yaml_format()):
            self.assertEqual(read(written(export_format, pairs)), pairs)

    def test_written_by_hand(self) -> None:
        """A mapping of keys to values is enough. In YAML, values are taken as they are written."""
        self.assertEqual(
            read(b"/a: 5\n/b: true\n/c: |\n  x\n  y\n"),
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
        """The records of etcd and Consul are decoded, unless the user has already done that."""
        pair = '{"key": "YS9i", "mod_revision": 2, "value": "MjU="}'
        for text in (
            f'{{"header": {{"revision": 2}}, "kvs": [{pair}], "count": 1}}',
            f"[{pair}]",
            '{"key": "a/b", "mod_revision": 2, "value": "25"}',
            '[{"key": "a/b", "flags": 0, "value": "MjU="}]',
            '[{"Key": "a/b", "Flags": 0, "Value": "MjU="}]',
            '[{"Key": "a/b", "Value": "25"}]',
        ):
            self.assertEqual(values(text), {"a/b": "25"}, text)

    def test_flags_of_consul(self) -> None:
        """Flags become a key of their own, which follows the new name of its key. Invalid ones get a warning."""
        records = [
            {"key": key, "flags": flags, "value": "MjU="} for key, flags in zip("abc", (2**64 - 1, 0, 7), strict=True)
        ]
        file = io.BufferedReader(io.BytesIO(json.dumps(records).encode()))
        pairs = read_records(file, rename={b"a": b"x/a", b"b": b"x/b"}.get)
        attributes = (b"consul/key-attributes/x/a", b'{"Flags":18446744073709551615}')
        self.assertEqual([(each.key, each.value) for each in pairs], [(b"x/a", b"25"), attributes, (b"x/b", b"25")])
        for flags in (2**64, -1, 1.5, "x", [1]):
            warnings: list[str] = []
            file = io.BufferedReader(io.BytesIO(json.dumps([records[0] | {"flags": flags}]).encode()))
            self.assertEqual([each.key for each in read_records(file, warn=warnings.append)], [b"a"])
            self.assertEqual(len(warnings), 1)

    def test_words_that_are_valid_base64(self) -> None:
        """The first value of Consul that is not empty decides whether all are Base64. A doubt is an error."""

        def consul(*texts):
            records = [{"key": str(number), "flags": 0, "value": text} for number, text in enumerate(texts)]
            return [each.value for each in read(json.dumps(records).encode())]

        self.assertEqual(consul("", "a b", "true"), [b"", b"a b", b"true"])
        self.assertEqual(consul(None, "YWJj", "////"), [b"", b"abc", b"\xff\xff\xff"])
        self.assertEqual(consul("/w=="), [b"\xff"])
        self.assertRaises(RecordError, consul, "", "true", "8080")

    def test_yaml_as_values(self) -> None:
        """Nested YAML cannot be stored as JSON values."""
        self.assertRaises(RecordError, values, "a:\n  b: 1\n", "values")
        self.assertEqual(values("a: !!str 1\nb: !!binary |\n  YW\n  Jj\n", "values"), {"a": "1", "b": "abc"})

    def test_values_stay_as_written(self) -> None:
        """No syntax turns a value into a number, a boolean or a date."""
        numbers = ["1.10", "1e3", "-0", "null", "true", "9" * 5000]
        for value in numbers:
            self.assertEqual(values(f'{{"a": {value}, "b": [{value}]}}'), {"a": value, "b": f"[{value}]"})
            self.assertEqual(values(f'[{{"key": "a", "value": {value}}}]'), {"a": value})
            self.assertEqual(values(f'{{"a": {{"b": {value}}}}}', "keys"), {"a/b": value})
        for value in (*numbers, "010", "no", "2026-01-02", "~"):
            self.assertEqual(values(f"a:\n  b: {value}\n"), {"a/b": value})
            self.assertEqual(values(f"a={value}\n"), {"a": value})

    def test_settings(self) -> None:
        """YAML may have lists and merges, and a .env file quotes and comments."""
        self.assertEqual(
            values("a: &a {x: 1, y: [p]}\nb: {x: 2, <<: *a}\n"), {"a/x": "1", "a/y/0": "p", "b/x": "2", "b/y/0": "p"}
        )
        self.assertEqual(values('{"a": {"b":1.0}}', "values"), {"a": '{"b":1.0}'})
        text = "# note\r\nexport A = x y # note\r\nB='$A #\\n'\nC=\"1\\n2\n3\"\nD=\nE=#fff\n"
        expected = {"A": "x y", "B": "$A #\\n", "C": "1\n2\n3", "D": "", "E": "#fff"}
        self.assertEqual(values(text), expected)
        self.assertEqual(read(text.encode("utf-16")), read(text.encode()))

    def test_saved_by_another_editor(self) -> None:
        """A byte order mark and Windows' line ends do not matter."""
        pairs = [KeyValue(key=b"a", value=b"\xff"), KeyValue(key=b"b", value=b"")]
        for export_format in (json_format(), yaml_format()):
            self.assertEqual(read(codecs.BOM_UTF8 + written(export_format, pairs).replace(b"\n", b"\r\n")), pairs)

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
            (b"a: 1\nb: c: d", 2),
            (b'[a]\nb = "1"\nc = "2', 3),
            (b"A=1\nB=\xe4\n", 2),
        ):
            error = self.assertRaises(RecordError, read, text)
            self.assertRegex(str(error), rf"line {line}\b", text[-20:])

    def test_settings_named_key_and_value_are_not_a_record(self) -> None:
        found = values('{"key": "abc123", "value": "x", "timeout": 5}')
        self.assertEqual(found, {"key": "abc123", "value": "x", "timeout": "5"})
        self.assertEqual(values('{"key": "a", "value": "x", "lease": 5}'), {"a": "x"})

    def test_json_lines_are_records_even_if_there_is_one(self) -> None:
        file = io.BufferedReader(io.BytesIO(b'{"key": "a", "value": "x", "ttl": 1}\n'))
        self.assertEqual([pair.key for pair in read_records(file, "keys.jsonl")], [b"a"])

    def test_other_fields_of_records_get_one_warning(self) -> None:
        warnings = []
        file = io.BufferedReader(io.BytesIO(b'{"key": "a", "value": "x", "note": 1}\n' * 2))
        self.assertEqual([pair.key for pair in read_records(file, warn=warnings.append)], [b"a", b"a"])
        self.assertEqual(["note" in text for text in warnings], [True])

    def test_damaged(self) -> None:
        """The error says where."""
        for text, where in (
            (b'[{"key": "a", "value": "b"}, {"key": ', "record 2"),
            (b'[{"key": "a", "value": "b"},\n', "incomplete: it ends after record 1"),
            (b'[{"key": "a", "value_base64": "b"}]', "record 1 has invalid base64"),
            (b'[{"key": "a", "value_base64": 5}]', "record 1 has invalid base64"),
            (b'{"a": "\\ud800"}', "record 1 has an invalid character"),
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
            (b'{"header": {"revision": 2}, "deleted": 1}', "another command"),
            (b'[{"name": "a", "value": "b"}]', "record 1 lacks"),
            (b'[{"host": "a"}, {"host": "b"}]', "record 2 lacks"),
            (b'A=1\nB="2\n', "line 2: expected NAME=value"),
            (b"a: b: c", "mapping values are not allowed"),
            (b'[{"key": "\xff"}]', "not UTF-8"),
        ):
            with self.assertRaises(RecordError) as caught:
                read(text)
            self.assertIn(where, str(caught.exception))
