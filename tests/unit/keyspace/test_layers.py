"""Several files of an import are layers."""

import io

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.keyspace.layers import merge_layers
from twistedkv.keyspace.records import ImportSource


def merged(*files: str | tuple[str, str], old: bytes = b"") -> dict[str, str]:
    """The keys of these files. Each is YAML, or a name and a text."""
    named = [("a.yaml", file) if isinstance(file, str) else file for file in files]
    layers = [ImportSource(name).entries(io.BytesIO(text.encode()), lambda warning: None) for name, text in named]
    records = list(ImportSource(old=old).renamed(merge_layers(layers)))
    keys = {record.key.decode(): record.value.decode() for record in records}
    assert len(keys) == len(records)
    return keys


class LayerTests(SynchronousTestCase):
    def test_mappings_merge(self) -> None:
        keys = merged("db: {host: a, pool: 1}\nx: 1", "db: {pool: 2, user: u}", "db: {pool: 3}\nxy: 1")
        self.assertEqual(keys, {"db/host": "a", "db/pool": "3", "db/user": "u", "x": "1", "xy": "1"})

    def test_anything_else_is_replaced_as_a_whole(self) -> None:
        """Unless both are mappings, nothing of the earlier form is left."""
        mappings = ("{}", "{b: 1}", "{0: x, 5: y}", "{b: {c: 1}}")
        forms = (*mappings, "1", "null", "[]", "[1]", "[1, 2]", "[{b: 1, c: 2}]", "[{b: 3}]", "[[1, 2]]", "[{}]")
        for earlier in forms:
            for later in forms:
                if earlier not in mappings or later not in mappings:
                    self.assertEqual(merged(f"a: {earlier}", f"a: {later}"), merged(f"a: {later}"), (earlier, later))

    def test_empty_mappings(self) -> None:
        self.assertEqual(merged("a: {b: 1}", "a: {}"), {"a/b": "1"})
        self.assertEqual(merged("a: {b: 1}", ("a.json", '{"a": {}}')), {"a/b": "1"})
        self.assertEqual(merged("a: {}", "a: {b: 1}"), {"a/b": "1"})
        self.assertEqual(merged("a: {}", "a: {}"), {"a": "{}"})

    def test_different_formats(self) -> None:
        """The files may also have a byte order mark and CRLF."""
        keys = merged(
            "\ufeffdb:\r\n  host: a\r\n  pool: 1\r\nhosts: [a, b]\r\n",
            ("a.ini", "\ufeff[db]\r\npool = 2\r\n"),
            ("a.json", '{"hosts": ["c"]}'),
        )
        self.assertEqual(keys, {"db/host": "a", "db/pool": "2", "hosts": '["c"]'})

    def test_records_replace_only_their_own_key(self) -> None:
        earlier = '[{"key": "a", "value": "1"}, {"key": "a/b", "value": "1"}]'
        keys = merged(("a.json", earlier), ("a.json", '[{"key": "a", "value": "2"}]'))
        self.assertEqual(keys, {"a": "2", "a/b": "1"})

    def test_prefix_selects_from_the_result(self) -> None:
        self.assertEqual(merged("a: {b: 1}", "a: off", old=b"a/"), {})
