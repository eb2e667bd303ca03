"""Who learns the names of prefixes from the metrics."""

from urllib.request import urlopen

from tests.support.clients.quotas import set_quota
from tests.support.servers.cases.console import ConsoleCase
from tests.support.servers.launchers.processes import free_ports


class NameTests(ConsoleCase):
    def scrape(self, url: str) -> str:
        with urlopen(f"{url}/metrics", timeout=10) as answer:
            return answer.read().decode()

    def test_ports(self) -> None:
        """With authentication, only the port for metrics has names; tenants can read those of the client port."""
        monitoring = f"http://127.0.0.1:{free_ports(1)[0]}"
        self.start_server(f"--listen-metrics-urls={monitoring}", plaintext=True)
        set_quota(self.kv, prefix=b"acme/", keys=5)
        self.assertIn("acme/", self.scrape(self.server.endpoint))
        self.add_users()
        self.assertIn("acme/", self.scrape(monitoring))
        public = self.scrape(self.server.endpoint)
        self.assertNotIn("acme/", public)
        self.assertIn('twistedkv_quota_limit{limit="keys"} 5\n', public)
