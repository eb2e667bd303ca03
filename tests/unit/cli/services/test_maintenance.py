"""``tkv service list``, ``disable`` and ``enable``."""

from datetime import UTC, datetime, timedelta

from tests.support.clientside.memorycommands import MemoryCommandCase
from twistedkv.cli.failures import CommandError
from twistedkv.cli.services import listing
from twistedkv.client import Client, Instance
from twistedkv.client.discovery.statuses import CheckResult, HealthReport, report_key
from twistedkv.errors import PermissionDeniedError

WELL, OTHER = Instance("web", "10.0.0.5:80", ["v2"], weight=3), Instance("web", "10.0.0.5:81")
SICK = Instance("web", "10.0.0.6:80", meta={"zone": "a"})


class MaintenanceTests(MemoryCommandCase):
    def setUp(self) -> None:
        super().setUp()
        self.patch(listing, "log_to_terminal", lambda: None)
        for instance in (WELL, OTHER):
            self.put(instance.key.decode(), instance.encoded())
        failed = CheckResult("http", False, "status 500\n\x1b[2J", datetime.now(UTC) - timedelta(hours=3))
        self.put(report_key(SICK).decode(), HealthReport(SICK, (failed,)).encoded())

    def states(self, *options: str) -> list[str]:
        return [each["state"] for each in self.tkv_json("service", "list", *options)]

    def test_list(self) -> None:
        """People see sick instances with their output as harmless text. Scripts get them only on request."""
        line = self.tkv("service", "list", "Web").splitlines()[-1]
        self.assertRegex(line, r"10\.0\.0\.6:80 .* failing for 3h .* zone=a +http: status 500 \\x1b\[2J")
        self.assertEqual(self.states(), ["passing", "passing"])
        self.assertEqual(self.states("--state=any"), ["passing", "passing", "failing"])
        self.assertEqual(self.states("--state=failing"), ["failing"])
        self.assertEqual(self.states("--tag=v2", "--tag=v1"), [])

    def test_nothing_listed(self) -> None:
        """The message names the service or the tag that nothing has."""
        self.assertIn("wbe", self.run_command("service", "list", "wbe").stderr)
        self.assertIn("V2", self.run_command("service", "list", "web", "--tag=V2").stderr)

    def test_denied(self) -> None:
        """The hint names the prefix to grant."""
        with self.assertRaises(CommandError) as caught, listing.reading_instances("web"):
            raise PermissionDeniedError
        self.assertIn("services/web/", caught.exception.hint)

    def test_disable_and_enable(self) -> None:
        """A host means all its instances. Disabling again keeps the reason. Foreign keys stay, which is said."""
        result = self.run_command("service", "disable", "web", "10.0.0.5", "--reason=new disk")
        self.assertIn(WELL.key.decode(), result.stderr)
        (again,) = self.tkv_json("service", "disable", "web", WELL.address)
        self.assertEqual((again["state"], again["reason"]), ("maintenance", "new disk"))
        kv = Client.over(self.channel())
        self.assertEqual(self.run_now(kv.services("web")), [])
        self.tkv("service", "enable", "web", OTHER.address)
        self.assertEqual(self.run_now(kv.services("web")), [OTHER])

    def test_outlasts_the_instance(self) -> None:
        """The maintenance of an instance that has gone can be seen, and ended."""
        self.tkv("service", "disable", "web", SICK.address)
        self.delete(report_key(SICK).decode())
        self.assertEqual(self.states("--state=maintenance"), ["maintenance"])
        self.assertEqual(self.tkv_json("service", "enable", "web", SICK.address), [])
        self.assertEqual(self.states("--state=any"), ["passing", "passing"])

    def test_typing_errors(self) -> None:
        """If one address is unknown, nothing is disabled."""
        for arguments in (("web", WELL.address, "10.0.0.5:8"), ("wbe", WELL.address), ("", WELL.address), ("web", "")):
            self.assertRaises(CommandError, self.tkv, "service", "disable", *arguments)
        self.assertEqual(self.states("--state=maintenance"), [])
