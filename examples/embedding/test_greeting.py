"""A test that runs a member in its own process. If a separate process will do, ``twistedkv.testing`` is simpler.

Run ``python -m twisted.trial test_greeting``.
"""

from twisted.trial.unittest import TestCase

from twistedkv import embed


class GreetingTests(TestCase):
    async def test_greeting(self) -> None:
        member = embed.member(
            data_dir=self.mktemp(),
            storage="memory:",
            listen_client_urls="https://127.0.0.1:0",
            listen_peer_urls="https://127.0.0.1:0",
        )
        member.startService()
        self.addCleanup(member.stopService)
        await member.when_ready()
        async with member.client() as kv:
            await kv.put("greeting", "hello")
            self.assertEqual(await kv.get_text("greeting"), "hello")
