"""``--discovery-srv`` of twistedkvctl."""

from typing import Any

from twisted.internet import reactor as trial_reactor  # noqa: TID251  the one that trial runs
from twisted.trial.unittest import TestCase

from tests.support.discovery.zones import name_server, srv, use_name_servers
from twistedkv.cli.connections.discovery import discover
from twistedkv.cli.failures import CommandError
from twistedkv.cli.options import GlobalSettings

reactor: Any = trial_reactor
SECURE, PLAIN = "_etcd-client-ssl._tcp.example.com", "_etcd-client._tcp.example.com"


class DiscoveryTests(TestCase):
    timeout = 30

    def setUp(self) -> None:
        self.records: dict[str, list[str]] = {}
        use_name_servers(self, name_server(self, self.records))

    async def discovered(self, **options: Any) -> tuple[str, ...]:
        return await discover(GlobalSettings(discovery_srv="example.com", **options), reactor)

    async def test_records(self) -> None:
        """Servers with TLS come first, and then by priority."""
        self.records[SECURE] = [srv("b.example.com", 2379, 2), srv("a.example.com", 2379, 1)]
        self.records[PLAIN] = [srv("c.example.com", 4001)]
        urls = ("https://a.example.com:2379", "https://b.example.com:2379", "http://c.example.com:4001")
        self.assertEqual(await self.discovered(), urls)
        self.assertEqual(await self.discovered(insecure_discovery=False), urls[:2])

    async def test_name(self) -> None:
        """``--discovery-srv-name`` is a suffix of the service."""
        self.records["_etcd-client-ssl-prod._tcp.example.com"] = [srv("a.example.com", 2379)]
        self.assertEqual(await self.discovered(discovery_srv_name="prod"), ("https://a.example.com:2379",))

    async def test_no_records(self) -> None:
        """Without records, the error names the services that were looked up."""
        error = None
        try:
            await self.discovered()
        except CommandError as caught:
            error = caught
        self.assertIn("_etcd-client-ssl._tcp.example.com: no such host", str(error))
