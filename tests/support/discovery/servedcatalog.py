"""A catalog that follows a cluster in memory, and the keys of instances in each state."""

from tests.support.clientside.memorycommands import MemoryCommandCase
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.statuses import CheckResult, HealthReport, report_key


class ServedCatalogCase(MemoryCommandCase):
    """The service ``web`` has four passing instances: one with a tag, IPv6, a host name, and one without a port."""

    def setUp(self) -> None:
        super().setUp()
        self.put("services/web/a", '{"Addr": "10.0.0.5:8080", "Tags": ["v2"]}')
        for name, address in (("b", "[fd00::1]:81"), ("c", "http://c.example"), ("d", "10.0.0.5")):
            self.put(f"services/web/{name}", address)
        self.catalog = Catalog(self.channel())
        self.run_now(self.catalog.__aenter__())

    def tearDown(self) -> None:
        self.run_now(self.catalog.__aexit__(None, None, None))
        super().tearDown()

    def add(self, *instances: Instance) -> None:
        """Register passing instances."""
        for each in instances:
            self.put(each.key.decode(), each.encoded())

    def sicken(self, instance: Instance, output: str = "refused") -> None:
        """Let the check of an instance fail."""
        self.put(report_key(instance).decode(), HealthReport(instance, (CheckResult("tcp", False, output),)).encoded())
        self.delete(instance.key.decode())

    def remove(self, instance: Instance) -> None:
        """End the registration of a passing instance on purpose."""
        self.put(report_key(instance).decode(), HealthReport(instance, is_leaving=True).encoded())
        self.delete(instance.key.decode())
        self.delete(report_key(instance).decode())
