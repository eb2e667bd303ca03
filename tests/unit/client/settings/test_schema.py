"""Stored keys become a dataclass or a pydantic model, or an error that names them."""

from cProfile import Profile
from dataclasses import InitVar, dataclass, field, make_dataclass
from datetime import date, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Annotated, Any, ClassVar, Literal, NewType

import pydantic
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.client import InvalidSettingsError, load_settings
from twistedkv.client.settings.schema import settings_reader
from twistedkv.client.settings.tree import SettingNode
from twistedkv.pb.keys import as_bytes

Port = NewType("Port", int)


class Level(Enum):
    LOW = 1
    HIGH = 2


@dataclass(frozen=True)
class Database:
    host: str
    pool_size: int = 5


@dataclass
class Shop:
    db: Database
    replica: Database = Database("replica")
    parent: Shop | None = None
    password: InitVar[str] = ""
    tags: list[str] = field(default_factory=list)
    derived: object = field(init=False, default=None)
    constant: ClassVar[complex] = 1j

    def __post_init__(self, password):
        if password.startswith("bad"):
            raise ValueError(f"{password} is weak")


class Cache(pydantic.BaseModel):
    size: int = pydantic.Field(1, gt=0)


class Model(pydantic.BaseModel, extra="forbid", strict=True):
    cache: Cache
    token: pydantic.SecretStr = pydantic.Field(alias="apiToken")
    port: int = pydantic.Field(80, validation_alias=pydantic.AliasChoices("port", "listen"))
    first: str = pydantic.Field("", validation_alias=pydantic.AliasPath("names", 0))
    hosts: list[str] = []
    db: Database | None = None

    @pydantic.field_validator("hosts", mode="before")
    @classmethod
    def split(cls, value):
        return value.split(",") if isinstance(value, str) else value


def read(kind, values, prefix="s/"):
    stored = {f"s/{name}".encode(): as_bytes(value) for name, value in values.items()}
    revisions = {key: revision for revision, key in enumerate(stored, 1)}
    return settings_reader(kind)(SettingNode.of(prefix.encode(), stored, revisions))


def classes_with(annotation):
    return make_dataclass("One", [("x", annotation)]), pydantic.create_model("One", x=(annotation, ...))


class SchemaTests(SynchronousTestCase):
    def problems(self, kind, values):
        return self.assertRaises(InvalidSettingsError, read, kind, values).problems

    def test_work_for_each_key_is_small(self):
        """Each change reads all keys in the loop that also renews leases. Calls are counted, because time varies."""
        wide = make_dataclass("Wide", [(f"field_{number}", int) for number in range(300)])
        stored = {b"x/field-%d" % number: b"1" for number in range(300)}
        for kind in *classes_with(wide), *classes_with(dict[str, int | str]):
            reader = settings_reader(kind)
            with Profile() as profile:
                reader(SettingNode.of(b"", stored))
            self.assertLess(sum(entry.callcount for entry in profile.getstats()), 90 * len(stored))

    def test_valid_values_are_accepted(self):
        """Dataclasses and pydantic models accept the same values, also with a byte order mark and a line break."""
        for annotation, text, expected in [
            (str, " a\nb ", " a\nb "),
            (str, "", ""),
            (int, "-50", -50),
            (Port, "80", 80),
            (Annotated[float, "rate"], "1e-3", 0.001),
            *((bool, text, True) for text in ("TRUE", "Yes", "on", "1")),
            *((bool, text, False) for text in ("False", "NO", "oFF", "0")),
            (Decimal, "0.10", Decimal("0.10")),
            (Path, "/a b", Path("/a b")),
            (timedelta, "1h30m", timedelta(minutes=90)),
            (timedelta, "1.5", timedelta(seconds=1.5)),
            (date, "2030-01-31", date(2030, 1, 31)),
            (Level, "2", Level.HIGH),
            (Level, "low", Level.LOW),
            (Literal["a", 3], "3", 3),
            (int | None, "", None),
            (int | None, "null", None),
            (int | None, "~", None),
            (int | None, "0", 0),
            (int | str, "auto", "auto"),
            (list[int], "[1, 2]", [1, 2]),
            (list[str | None], '["null", "", null]', ["null", "", None]),
            (tuple[str, int], '["a", 1]', ("a", 1)),
            (frozenset[Level], "[1]", frozenset({Level.LOW})),
            (dict[int, bool], '{"1": true}', {1: True}),
            (dict[str, Any], '{"a": ["1", 1]}', {"a": ["1", 1]}),
            (list[Database], '[{"host": "h"}]', [Database("h")]),
            (Cache, '{"size": 2}', Cache(size=2)),
        ]:
            for kind in classes_with(annotation):
                for stored in text, f"{text}\n", f"\ufeff{text}\r\n":
                    value = read(kind, {"x": stored}).x
                    self.assertEqual((value, type(value)), (expected, type(expected)), (kind, annotation))

    def test_invalid_values(self):
        """An invalid or missing value is an error that names its key, but not the value."""
        for annotation, stored in [
            *((kind, "fifty") for kind in (int, float, bool, Decimal, timedelta, Level, Literal["a"], int | None)),
            *((kind, "fifty") for kind in (list[int], dict[str, int], Database)),
            (int, "1.5"),
            (int, ""),
            (str, b"\xff"),
            (timedelta, "1e99"),
            (list[int], '["fifty"]'),
            (list[str], "[{}]"),
            (list[int], "[" * 100_000),
            (tuple[int, int], "[1, 2, 3]"),
        ]:
            for kind in classes_with(annotation):
                problems = self.problems(kind, {"x": stored})
                self.assertEqual(list(problems), ["s/x"], annotation)
                self.assertNotIn("fifty", problems["s/x"])
                self.assertEqual(list(self.problems(kind, {})), ["s/x/host" if annotation is Database else "s/x"])

    def test_imported_layout(self):
        """Lists and objects may have a key for each part. Unknown keys are ignored, and so is a missing final slash."""
        values = {"db/host": "h", "db/pool-size": "7", "REPLICA/POOL_SIZE": "9", "tags": "[]", "db/": "", "x": b"\xff"}
        values |= {f"tags/{index}": str(index) for index in range(11)} | {"parent/db/host": "p", "password/old": "?"}
        expected = Shop(Database("h", 7), Database("replica", 9), Shop(Database("p")), tags=list(map(str, range(11))))
        self.assertEqual([read(Shop, values, prefix) for prefix in ("s/", "s")], [expected] * 2)

    def test_keys_with_one_meaning(self):
        """The keys are written in this order."""
        for annotation, values, expected in [
            (dict[str, Any], {"x/price": "19.90", "x/name": "NaN"}, {"price": 19.9, "name": "NaN"}),
            (str | float, {"x": "1.10"}, 1.1),
            (dict[str, bool], {"x/beta": "true", "x/beta/owner": "me", "x/beta/eu": "0"}, {"beta": 1, "beta/eu": 0}),
            (dict[int, str], {"x/1": "a", "x/1/note": "b"}, {1: "a"}),
            (dict[int, str], {"x/1": "a", "x/01": "a"}, {1: "a"}),
            (dict[str, int], {"x": "null", "x/a": "1"}, {"a": 1}),
            (list[str], {"x/0": "a", "x/2": "b"}, ["a", "b"]),
            (list[int], {"x": "[1, 2, 3]", "x/1": "9"}, [1, 9, 3]),
            (list[int], {"x/note": "a", "x": "[1]"}, [1]),
            (list[int], {"x/0": "1", "x": "[1]"}, [1]),
            (Database, {"x/host": "h", "x": '{"host": "h", "pool_size": 1}'}, Database("h", 1)),
            (int, {"x": "1", "X": "1\n"}, 1),
            (int, {"x": "1", "X/note": "a"}, 1),
            (int | None, {"x": "", "x/note": "a"}, None),
            (Database, {"x": '{"host": "h", "pool-size": 1}', "x/POOL_SIZE": "2"}, Database("h", 2)),
        ]:
            for kind in classes_with(annotation):
                self.assertEqual(read(kind, values).x, expected, (kind, values))

    def test_keys_that_would_lose_a_value(self):
        """The keys are written in this order. The error names only the one in the last column."""
        for annotation, values, key in [
            (dict[str, int], {"x/": "note", "x/a": "1"}, "x/"),
            (dict[str, int], {"x/api": "1", "x/api/search": "2O"}, "x/api/search"),
            (dict[str, int], {"x/text/html": "1", "x/typo": "one"}, "x/typo"),
            (dict[str, bool], {"x/beta": "true", "x/beta/owner": "me", "x/new/eu": "ture"}, "x/new/eu"),
            (dict[int, str], {"x/1": "a", "x/01": "b"}, "x/1"),
            (dict[int, str], {"x": '{"1": "a", "01": "b"}'}, "x"),
            (dict[str, int], {"x/a": "1", "x": '{"a": 2, "b": 2}'}, "x"),
            (dict[str, Any], {"x/beta": "true", "x/beta/owner": "me"}, "x/beta"),
            (Any, {"x/0": "a", "x/2": "b"}, "x"),
            (Any, {"x//api": "a"}, "x//api"),
            (Any, {"x/a": "1", "x": '{"b": 2}'}, "x"),
            (Any, {"x": "[1]", "x/a": "2"}, "x"),
            (list[int], {"x/0": "1", "x": "[2]"}, "x"),
            (list[int], {"x/0": "1", "x//0": "2"}, "x/0"),
            (list[int] | str, {"x": "a", "x/0": "1"}, "x"),
            (tuple[int, int], {"x/0": "1", "x/2": "2"}, "x"),
            (int, {"x": "1", "X": "2"}, "X"),
            (int, {"X": "2", "x": "1"}, "X"),
            (Database, {"x/host": "a", "X/pool_size": "1"}, "X"),
            (Database, {"x/host": "a", "x//host": "b"}, "x/host"),
            (Database | dict[str, str], {"x": '{"host": "a", "HOST": "b"}'}, "x"),
        ]:
            for kind in classes_with(annotation):
                self.assertEqual(list(self.problems(kind, values)), [f"s/{key}"], (kind, values))

    def test_all_problems(self):
        """The error has every invalid key as it is spelled in the cluster."""
        self.assertEqual(set(self.problems(Shop, {"db/pool-size": "x"})), {"s/db/host", "s/db/pool-size"})
        problems = self.problems(Model, {"cache/SIZE": "0", "db/pool-size": "x"})
        self.assertEqual(set(problems), {"s/cache/SIZE", "s/apiToken", "s/db/host", "s/db/pool-size"})

    def test_post_init(self):
        """The class's own check is reported for its prefix, without the value."""
        reason = self.problems(Shop, {"db/host": "h", "password": "bad-secret"})["s/"]
        self.assertIn("is weak", reason)
        self.assertNotIn("bad-secret", reason)

    def test_pydantic(self):
        """Aliases, validators and pydantic's own types work, even in a strict model."""
        model = read(Model, {"apiToken": "123", "listen": "81", "names/0": "n", "hosts": "a,b", "unknown": "1"})
        found = model.token.get_secret_value(), model.port, model.first, model.hosts, model.cache
        self.assertEqual(found, ("123", 81, "n", ["a", "b"], Cache()))

    def test_union_of_models(self):
        """pydantic chooses the model, and gets the keys of each."""
        disk = pydantic.create_model("Disk", kind=(Literal["disk"], ...), path=(str, ...))
        cloud = pydantic.create_model("Cloud", kind=(Literal["cloud"], ...), bucket=(str, ...))
        kind = pydantic.create_model("One", x=(disk | cloud, pydantic.Field(discriminator="kind")))
        self.assertEqual(read(kind, {"x/kind": "cloud", "x/bucket": "1"}).x, cloud(kind="cloud", bucket="1"))
        self.assertEqual(list(self.problems(kind, {"x/kind": "cloud"})), ["s/x/bucket"])

    def test_unexpected_error(self):
        """Any failure to create the object counts as invalid settings."""
        self.assertEqual(list(self.problems(make_dataclass("One", [("x", set)]), {"x": "[[]]"})), ["s/"])

    def test_unsupported_types(self):
        """The error comes before any key is read, and names the field."""
        for annotation in complex, list[complex], complex | None:
            self.assertRaisesRegex(TypeError, r"One\.x", settings_reader, make_dataclass("One", [("x", annotation)]))
        for kind in dict, Database("h"), make_dataclass("One", [("x", "Undefined")]):
            self.assertRaises(TypeError, settings_reader, kind)


class LoadTests(SynchronousTestCase):
    def problems(self, kind, values):
        return set(self.assertRaises(InvalidSettingsError, load_settings, values, kind, strict=True).problems)

    def test_unknown_keys_are_ignored_by_default(self):
        self.assertEqual(load_settings({"host": "a", "poolsize": "1"}, Database), Database("a"))

    def test_all_problems_at_once(self):
        values = {"db/hots": "a", "db/pool_size": "fifty", "tag": "x"}
        self.assertEqual(self.problems(Shop, values), {*values, "db/host"})
        values = {"apiToken": "t", "listen": "eighty", "cache/sise": "1"}
        self.assertEqual(self.problems(Model, values), {"listen", "cache/sise"})

    def test_known_and_unknown(self):
        """Each form that a mirror reads is known, and each key that it ignores is reported."""
        for annotation, known, unknown in (
            (int, {"X": "1"}, "X/note"),
            (int | None, {"x": ""}, "y"),
            (list[str], {"x/0": "a", "x/": ""}, "x/first"),
            (list[str], {"x/0": "a"}, "x/0/note"),
            (dict[str, bool], {"x/beta": "on"}, "x/beta/owner"),
            (dict[str, Database], {"x/a/host": "a", "x/a/POOL-SIZE": "1"}, "x/a/port"),
            (Database | Cache, {"x/size": "1"}, "x/sise"),
            (Database, {"x": '{"host": "a"}'}, "x/port"),
            (Any, {"x/a/0": "1", "x/b": "{}"}, "y/a"),
        ):
            for kind in classes_with(annotation):
                load_settings(known, kind, strict=True)
                self.assertEqual(self.problems(kind, known | {unknown: "text"}), {unknown})

    def test_unknown_name_in_json(self):
        for kind in classes_with(Database):
            self.assertEqual(self.problems(kind, {"x": '{"host": "a", "pool": 1}'}), {"x/pool"})

    def test_error_does_not_make_other_keys_unknown(self):
        for annotation, values, invalid in (
            (tuple[int, int], {"x/0": "1"}, "x"),
            (dict[int, int], {"x/a": "1", "x/2": "1"}, "x/a"),
            (Database, {"x/host": "a", "x/HOST": "b", "x/pool_size": "1"}, "x/HOST"),
        ):
            self.assertEqual(self.problems(classes_with(annotation)[0], values), {invalid})

    def test_result_that_depends_on_the_order(self):
        """A mirror rejects these keys if the list is newer, so they do not pass a check."""
        self.assertEqual(self.problems(classes_with(list[str])[0], {"x": '["new"]', "x/0": "old"}), {"x"})
