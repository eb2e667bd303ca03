"""How instances are doing, from the keys below the two prefixes."""

import json
from datetime import UTC, datetime
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.client import Instance, instances_in
from twistedkv.client.discovery.statuses import (
    CheckResult,
    HealthReport,
    Maintenance,
    State,
    entries_in,
    maintenance_key,
    parse_entry,
    report_key,
    statuses_of,
)

EARLY, LATE = datetime(2026, 1, 1, tzinfo=UTC), datetime(2026, 1, 2, tzinfo=UTC)
WEB = Instance("web", "[fd00::1]:80", ["v2"], EARLY, meta={"zone": "a"}, weight=3)
FAILED = CheckResult("http", False, "status 500", LATE)
LISTED = (WEB.key, WEB.encoded())
SICK = (report_key(WEB), HealthReport(WEB, (CheckResult("tcp", True, "", EARLY), FAILED)).encoded())
LEAVING = (report_key(WEB), HealthReport(WEB, is_leaving=True).encoded())
DISABLED = (maintenance_key(WEB), Maintenance("web", WEB.address, "new disk", LATE).encoded())


class StatusTests(SynchronousTestCase):
    def test_states(self) -> None:
        """Maintenance overrides the key below services/, and that overrides the report."""
        for pairs, state, since, output in (
            ([LISTED], State.PASSING, EARLY, ""),
            ([LISTED, LEAVING], State.PASSING, EARLY, ""),
            ([SICK], State.FAILING, LATE, "http: status 500"),
            ([LEAVING], State.LEAVING, None, ""),
            ([LISTED, DISABLED], State.MAINTENANCE, LATE, "new disk"),
            ([SICK, DISABLED], State.MAINTENANCE, LATE, "new disk"),
        ):
            (status,) = statuses_of(entries_in(pairs))
            self.assertEqual((status.instance, status.state, status.since, status.output), (WEB, state, since, output))

    def test_maintenance_by_hand(self) -> None:
        """Any value disables an instance, also one that is not registered."""
        for value, reason in ((b"", ""), (b"\xef\xbb\xbfnew disk\r\n", "new disk"), (b"{}", ""), (b"7", "7")):
            (status,) = statuses_of(entries_in([(maintenance_key(WEB), value)]))
            self.assertEqual((status.state, status.output, status.is_registered), (State.MAINTENANCE, reason, False))

    def test_same_address(self) -> None:
        """Of several keys with one address, the one that is named after it counts, in whatever order they come."""
        pairs = [(b"services/web/0", b"[fd00::1]:80"), LISTED, (b"services/web/old", b"http://[fd00:0::1]")]
        self.assertEqual((instances_in(pairs), instances_in(reversed(pairs))), ([WEB], [WEB]))
        self.assertEqual([each.instance for each in statuses_of(entries_in(pairs))], [WEB])

    def test_metadata_and_weights(self) -> None:
        """Invalid ones are refused as arguments, but do not hide an instance that another program has registered."""
        for field, value in (("weight", 0), ("weight", 1 << 16), ("weight", "1"), ("meta", {"a b": ""}), ("meta", [1])):
            self.assertRaises(ValueError, Instance, "web", "a:1", **{field: value})
            foreign = json.dumps({"Addr": "a:1", field: value}).encode()
            self.assertEqual(Instance.parse(b"services/web/a", foreign), Instance("web", "a:1"))

    def test_no_value_in_errors(self) -> None:
        """A malformed value may hold a password."""
        for value in ("pg://u:sesame@a:1,b:1/x", "sesame!", '{"Addr": "sesame!"}', '{"Addr": "a", "Since": "sesame"}'):
            for key in (WEB.key, report_key(WEB)):
                self.assertNotIn("sesame", str(self.assertRaises(ValueError, parse_entry, key, value.encode())))

    def test_fuzzed(self) -> None:
        """Whatever a field holds, an entry is refused, or can be shown as text."""
        random = Random(0)
        odd = [None, 7, -1, True, "", "x", "\ud800", "0001-01-01T00:00+14:00", [], [7], [{}], {}, {"a": 7}, 1e400]
        accepted = 0
        for _ in range(3000):
            key, value = random.choice([LISTED, SICK, DISABLED])
            fields = json.loads(value)
            part = random.choice([fields, *fields.get("Checks", [])])
            part[random.choice(sorted(part))] = random.choice(odd)
            for status in statuses_of(entries_in([(key, json.dumps(fields).encode())], lambda *_: None)):
                accepted += 1
                self.assertIsInstance(status.since, datetime | None)
                "".join([status.output, *(each.name + each.output for each in status.checks)]).encode()
        self.assertTrue(1000 < accepted < 3000, accepted)
