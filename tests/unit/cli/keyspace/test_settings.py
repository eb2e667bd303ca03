"""Imported settings reach ``mirror_settings`` as they were written, or a message names their key."""

import json
from collections import Counter
from dataclasses import make_dataclass
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any

import pydantic
import yaml
from twisted.trial.unittest import SynchronousTestCase

from tests.support.commands.changes import ChangeCase
from tests.support.imports import exported, read
from tests.support.selection import slow
from twistedkv.cli.keyspace import transfer
from twistedkv.client import Client, InvalidSettingsError
from twistedkv.client.settings.schema import settings_reader
from twistedkv.client.settings.tree import SettingNode
from twistedkv.keyspace.exporting import json_format, yaml_format

NAMES = ("host", "port", "pool-size", "pool_size", "Host", "404", "500")
ODD_NAMES = ("/", "/api", "/api/", "/api/v1", "text/html", "host/", "", "0", "1", "01")
VALUES = ("a", " b c", "ü", "007", "no", 0, 8080, -1.5, True, None, [], {})
ODD_VALUES = ("1.10", "1e3", "8080", "true", "null", "~", "", "a\n", "[1]", '"a"', "NaN")


def classes_with(annotation):
    return make_dataclass("One", [("item", annotation)]), pydantic.create_model("One", item=(annotation, ...))


def random_value(random, depth):
    def choose(usual, odd):
        return random.choice(odd if random.random() < 0.15 else usual)

    if not depth:
        return choose(VALUES, ODD_VALUES)
    parts = [random_value(random, random.randrange(depth)) for _ in range(random.randint(1, 3))]
    return parts if random.random() < 0.3 else {choose(NAMES, ODD_NAMES): part for part in parts}


def random_type(random, value):
    """A type that describes the value more or less exactly."""
    if value is None:
        return random.choice([Any, int | None])
    exact = type(value)
    if value and exact in (list, dict):
        parts = {random_type(random, part) for part in (value if exact is list else value.values())}
        part = parts.pop() if len(parts) == 1 else Any
        exact = list[part] if exact is list else dict[str, part]
    return random.choice([exact, exact, exact, type(value), exact | None, str | exact, int | exact, Any])


class RoundTripTests(SynchronousTestCase):
    @slow
    def test_random_documents(self):
        """After an import, an export and another import, most settings are exact, and none differs silently."""
        random, is_exact = Random(1), Counter()
        for _ in range(300):
            value = random_value(random, random.randint(0, 3))
            annotation, nested = random_type(random, value), random.choice([None, None, "keys", "values"])
            text, warnings = (json.dumps if nested else yaml.safe_dump)({"item": value}), []
            pairs = read(text, "a.json" if nested else "a.yaml", warnings.append, nested=nested)
            export = exported(random.choice([json_format, yaml_format])(), pairs)
            stored = {pair.key: pair.value for pair in read(export)}
            for kind in classes_with(annotation):
                root = SettingNode.of(b"", stored, dict.fromkeys(stored, 2))
                try:
                    found = settings_reader(kind)(root).item
                except InvalidSettingsError as error:
                    self.assertIn("'item", str(error))
                    is_exact[False] += 1
                    continue
                if json.dumps(found, sort_keys=True) != json.dumps(value, sort_keys=True):
                    self.assertIn("item", "".join(warnings), (value, annotation, found))
                is_exact[not warnings] += 1
        self.assertGreater(is_exact[True], 1.5 * is_exact[False])


class SettingsTests(ChangeCase):
    commands = (transfer,)

    def load(self, value, prefix="s/"):
        """Import the setting ``item``, and return the warnings."""
        return self.load_file(yaml.safe_dump({"item": value}), "a.yaml", f"--to={prefix}")

    def load_file(self, text, name, *flags):
        path = Path(self.enterContext(TemporaryDirectory()), name)
        path.write_text(text)
        said = self.run_command("import", str(path), "--yes", *flags).stderr
        return "".join(line for line in said.splitlines() if "tkv revert" not in line)

    def mirrored(self, annotation, prefix="s/"):
        """The setting in a dataclass and in a model as JSON, which distinguishes 1 from True; None if it is invalid."""
        found = set()
        for kind in classes_with(annotation):
            mirror = Client.over(self.channel()).mirror_settings(prefix, kind)

            async def load(mirror=mirror):
                try:
                    async with mirror:
                        return json.dumps(mirror.current.item, sort_keys=True, default=vars)
                except InvalidSettingsError as error:
                    self.assertIn(f"{prefix}item", str(error))
                    return None

            found.add(self.run_now(load()))
        return found

    def test_written_values(self):
        for number, (annotation, value) in enumerate(
            [
                (dict[str, str], dict.fromkeys(ODD_NAMES, "1.10")),
                (dict[str, str] | None, {"/": ""}),
                (Any, {"404": "a", "500": "b"}),
                (list[str] | dict[str, str], {"404": "a"}),
                (dict[str, str] | list[str], ["a"]),
                (str | list[str], []),
                (list[int | str], ["007", 7]),
                (str | int, 80),
                (bool | int, 1),
            ]
        ):
            self.load(value, f"{number}/")
            self.assertEqual(self.mirrored(annotation, f"{number}/"), {json.dumps(value, sort_keys=True)})

    def test_ambiguous_values_are_invalid(self):
        for number, (annotation, value) in enumerate(
            [
                (dict, {"commit": "12e345"}),
                (Any, {"/": "a", "/api": "b"}),
                (Any, {"0": "a", "2": "b"}),
                (dict[int, str], {"1": "a", "01": "b"}),
                (make_dataclass("Pool", [("pool_size", int)]), {"pool-size": 1, "pool_size": 2}),
            ]
        ):
            self.load(value, f"{number}/")
            self.assertEqual(self.mirrored(annotation, f"{number}/"), {None}, value)

    def test_value_over_imported_keys_is_invalid(self):
        for number, (annotation, old, new) in enumerate(
            [
                (list[str], ["a"], '["b"]'),
                (list[str], ["a"], "[]"),
                (list[str] | str, ["a"], '["b"]'),
                (list[str] | None, ["a"], "null"),
                (dict[str, int], {"a": 1}, '{"b": 2}'),
                (Any, {"a": 1}, "off"),
            ]
        ):
            self.load(old, f"{number}/")
            self.put(f"{number}/item", new)
            self.assertEqual(self.mirrored(annotation, f"{number}/"), {None}, new)

    def test_keys_over_a_value(self):
        """An import says that it keeps an older array or object, with which its keys are merged."""
        self.put("s/item", '["a", "b"]')
        self.assertIn("s/item", self.load(["c"]))
        self.assertEqual(self.mirrored(str | list[str]), {'["c", "b"]'})
        self.put("t/item", '{"a": 1, "b": 2}')
        self.assertIn("t/item", self.load({"a": 3}, "t/"))
        self.assertEqual(self.mirrored(dict[str, int], "t/"), {'{"a": 3, "b": 2}'})

    def test_value_and_keys(self):
        """A JSON value and the keys below it, written in this order, lose no part silently."""
        record = make_dataclass("Record", [("p", int, 0), ("q", int, 0)])
        outer = make_dataclass("Outer", [("a", record)])
        for number, (types, writes, expected) in enumerate(
            [
                ([list[int], Any], {"": [1, 2], "/2": 3}, [1, 2, 3]),
                ([list[int], Any], {"": [1, 2], "/0": 3}, [3, 2]),
                ([list[int], Any], {"": [1], "/0": 3, "/1": 4}, [3, 4]),
                ([list[record], Any], {"": [{"p": 1, "q": 2}], "/0/p": 3}, [{"p": 3, "q": 2}]),
                ([dict[str, list[int]], Any], {"": {"a": [1, 2]}, "/a/1": 3}, {"a": [1, 3]}),
                ([dict[str, dict], outer, Any], {"": {"a": {"p": 1, "q": 2}}, "/a/p": 9}, {"a": {"p": 9, "q": 2}}),
                ([record, record | str], {"/p": 1, "": {"q": 2}}, {"p": 1, "q": 2}),
                ([record], {"/p": 1, "": {"p": 2}}, None),
                ([record], {"/note": 1, "": {"p": 2, "note": 2}}, {"p": 2, "q": 0}),
                ([outer], {"/a/p": 1, "": {"a": {"q": 2}}}, {"a": {"p": 1, "q": 2}}),
                ([outer], {"/a/p": 1, "": {"a": {"p": 2}}}, None),
                ([outer], {"/a/p": 1, "": {"a": None}}, None),
            ]
        ):
            for path, value in writes.items():
                self.put(f"{number}/item{path}", json.dumps(value))
            for annotation in types:
                self.assertEqual(self.mirrored(annotation, f"{number}/"), {expected and json.dumps(expected)}, writes)

    def test_list_and_items_of_one_revision(self):
        for number, (value, expected) in enumerate([("[]", '["a"]'), ('["b", "c"]', '["a", "c"]')]):
            self.load_file(json.dumps({"item": value, "item/0": "a"}), "a.json", f"--to={number}/")
            self.assertEqual(self.mirrored(list[str], f"{number}/"), {expected})

    def test_import_of_another_list(self):
        """Without --prune, the old keys stay. They never override a newer value."""
        for number, (old, new, without_prune) in enumerate(
            [(["a", "b"], ["c"], '["c", "b"]'), (["a"], [], None), ([], ["a"], '["a"]'), ("a", ["b"], None)]
        ):
            prefix = f"{number}/"
            files = [yaml.safe_dump({"item": value, "other": 1}) for value in (old, new)]
            for text in files:
                self.load_file(text, "a.yaml", f"--to={prefix}")
            for annotation in list[str], Any:
                self.assertEqual(self.mirrored(annotation, prefix), {without_prune}, new)
            self.load_file(files[1], "a.yaml", f"--to={prefix}", "--prune")
            self.assertEqual(self.mirrored(list[str], prefix), {json.dumps(new)})

    def test_exponent(self):
        self.assertIn("item/n", self.load_file('item: {n: "1e6"}', "a.yaml", "--to=s/"))
        self.assertEqual(self.mirrored(dict), {'{"n": 1000000.0}'})

    def test_overrides(self):
        """A key overrides an object of the same revision."""
        self.load_file(json.dumps({"item": '{"a": 1, "b": 2}', "item/a": "3"}), "a.json", "--to=t/")
        for annotation in dict[str, int], Any:
            self.assertEqual(self.mirrored(annotation, "t/"), {'{"a": 3, "b": 2}'})

    def test_only_lost_types_get_a_warning(self):
        for name, text, expected in (
            ("a.toml", 'kept = [1, true, "a"]\nlost = ["1"]', True),
            ("a.yaml", "kept: [1, true, a]\nlost: False", True),
            ("a.json", '{"kept": 1, "lost": "true"}', True),
            ("a.env", "kept=1", False),
        ):
            said = self.load_file(text, name, f"--to={name}/")
            self.assertEqual(("lost" in said, "kept" in said), (expected, False), name)
