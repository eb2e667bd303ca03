"""A mirror of typed settings only ever has a valid object."""

from dataclasses import dataclass, make_dataclass
from typing import Any, assert_type

from twisted.logger import LogLevel, capturedLogs, formatEvent

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client import Client, InvalidSettingsError, Key


@dataclass(frozen=True)
class Limits:
    high: int
    low: int = 0

    def __post_init__(self) -> None:
        if self.low > self.high:
            raise ValueError("low exceeds high")


class SettingsMirrorTests(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        self.kv = Client.over(self.channel())
        self.seen: list[Limits] = []
        self.settings = self.kv.mirror_settings("s/", Limits, self.seen.append)

    def put(self, **values: str) -> None:
        self.run_now(self.kv.txn(then=[Key(f"s/{name}").put(value) for name, value in values.items()]))
        self.cluster.advance(1)

    def enter(self) -> None:
        self.put(high="10")
        self.run_now(self.settings.__aenter__())
        self.addCleanup(lambda: self.run_now(self.settings.__aexit__()))

    def test_invalid_start(self) -> None:
        """The block does not begin without a required key, and can be entered when the key exists."""
        error = self.failureResultOf(self.begin(self.settings.__aenter__()), InvalidSettingsError).value
        self.assertIn("s/high", str(error))
        self.enter()
        self.assertEqual(assert_type(self.settings.current, Limits), Limits(10))

    def test_last_error(self) -> None:
        """The error names the invalid key until that is corrected."""
        self.enter()
        self.put(low="none")
        error = self.settings.last_error
        assert isinstance(error, InvalidSettingsError)
        self.assertEqual(list(error.problems), ["s/low"])
        self.put(low="1")
        self.assertIsNone(self.settings.last_error)

    def test_transaction(self) -> None:
        """The callback gets one object for a transaction, none for an unknown key, and the default after a deletion."""
        self.enter()
        self.put(low="20", high="30")
        self.put(unknown="1")
        self.run_now(self.kv.delete("s/low"))
        self.cluster.advance(1)
        self.assertEqual(self.seen, [Limits(30, 20), Limits(30)])

    def test_list_over_its_items(self) -> None:
        """A list that is put over the keys of its items is logged, and takes effect when they are deleted."""
        self.put(**{"hosts/0": "old"})
        settings = self.kv.mirror_settings("s/", make_dataclass("Hosts", [("hosts", list[str])]))
        self.run_now(settings.__aenter__())
        self.addCleanup(lambda: self.run_now(settings.__aexit__()))
        with capturedLogs() as events:
            self.put(hosts='["new"]')
        self.assertIn("s/hosts", [event.get("key") for event in events])
        self.run_now(self.kv.delete("s/hosts/0"))
        self.cluster.advance(1)
        self.assertEqual(settings.current.hosts, ["new"])

    def follow(self, annotation: Any) -> Any:
        settings = self.kv.mirror_settings("s/", make_dataclass("One", [("x", annotation)]))
        self.run_now(settings.__aenter__())
        self.addCleanup(lambda: self.run_now(settings.__aexit__()))
        return settings

    def test_key_for_one_item(self) -> None:
        self.put(x='["a", "b", "c"]')
        settings = self.follow(list[str])
        self.put(**{"x/1": "z"})
        self.assertEqual(settings.current.x, ["a", "z", "c"])

    def test_gap_in_an_undeclared_list(self) -> None:
        self.put(**{"x/0": "a", "x/1": "b", "x/2": "c"})
        undeclared, declared = self.follow(Any), self.follow(list[str])
        with self.one_warning():
            self.run_now(self.kv.delete("s/x/1"))
            self.cluster.advance(1)
        self.assertEqual((undeclared.current.x, declared.current.x), (["a", "b", "c"], ["a", "c"]))

    def test_second_spelling(self) -> None:
        self.enter()
        with self.one_warning():
            self.put(HIGH="20")
        self.assertEqual(self.settings.current, Limits(10))
        self.run_now(self.kv.delete("s/high"))
        self.cluster.advance(1)
        self.assertEqual(self.seen, [Limits(20)])

    def test_typo_does_not_drop_the_keys_beside_it(self) -> None:
        self.put(**{"x//api": "100", "x//api/login": "5"})
        settings = self.follow(dict[str, int])
        with self.one_warning():
            self.put(**{"x//api/search": "2O"})
        self.assertEqual(settings.current.x, {"/api": 100, "/api/login": 5})
        self.put(**{"x//api/search": "20"})
        self.assertEqual(settings.current.x["/api/search"], 20)

    def test_note_below_a_flag_does_not_stop_updates(self) -> None:
        self.put(**{"x/beta": "true"})
        settings = self.follow(dict[str, bool])
        self.put(**{"x/beta/owner": "search"})
        self.put(**{"x/beta": "false"})
        self.assertEqual(settings.current.x, {"beta": False})

    def test_last_valid_object(self) -> None:
        """The last valid object stays, even if nobody has read it. Each problem is logged once with its key."""
        self.enter()
        self.put(high="50")
        with capturedLogs() as events:
            self.put(high="fifty")
            self.put(high="fifty")
            self.put(low="60")
            self.put(high="55")
        typo, check = [formatEvent(event) for event in events if event["log_level"] == LogLevel.warn]
        self.assertRegex(typo, "s/high.*integer")
        self.assertNotIn("fifty", typo)
        self.assertRegex(check, "low exceeds high.*s/high")
        self.assertEqual(self.settings.current, Limits(50))
        self.put(high="70")
        self.assertEqual(self.seen, [Limits(50), Limits(70, 60)])
