"""The catalog of services in programs with threads and with asyncio."""

import asyncio

from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess
from twistedkv.client import BlockingClient, Client, Instance, State

WEB = Instance("web", "10.0.0.5:8080")


class CatalogTests(ServerCase):
    def setUp(self) -> None:
        super().setUp()
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)

    def test_blocking(self) -> None:
        """A change between reading and waiting is not missed, and waiting has a time limit."""
        with BlockingClient(self.server.endpoint, timeout_s=HANG_S) as kv, kv.catalog("web") as catalog:
            index = catalog.index("web")
            self.assertRaises(TimeoutError, catalog.when_changed, "web", 0.05)
            kv.put(WEB.key, WEB.encoded())
            self.assertIs(catalog.when_changed("web", HANG_S, index=index), True)
            self.assertEqual((catalog.names(), list(catalog.instances("web"))), (["web"], [WEB]))
            self.assertEqual([each.state for each in catalog.statuses("web")], [State.PASSING])

    def test_asyncio(self) -> None:
        """A task can wait for a change, and can be cancelled while it does."""

        async def main() -> list[Instance]:
            async with Client(self.server.endpoint, timeout_s=HANG_S) as kv, kv.catalog() as catalog:
                with self.assertRaises(TimeoutError):
                    await asyncio.wait_for(catalog.when_changed(), 0.05)
                changed = catalog.when_changed("web")
                await kv.put(WEB.key, WEB.encoded())
                await asyncio.wait_for(changed, HANG_S)
                return list(catalog.instances("web"))

        self.assertEqual(asyncio.run(main()), [WEB])
