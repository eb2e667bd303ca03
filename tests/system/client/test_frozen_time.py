"""The client in an application's test that stops the clock."""

import subprocess
import sys

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess

# freezegun replaces the clocks in the same way.
_FREEZE = """
import asyncio, time
time.time = time.monotonic = lambda: 1_777_852_800.0
from twistedkv.client import BlockingClient, Client
"""
_BLOCKING = """
with BlockingClient() as kv, BlockingClient() as other, kv.lock("a"):
    try:
        with other.lock("a", timeout_s=0.05):
            pass
    except TimeoutError:
        print("timeout")
"""
_ASYNCIO = """
async def main():
    async with Client() as kv, Client() as other, kv.lock("a"):
        try:
            async with other.lock("a", timeout_s=0.05):
                pass
        except TimeoutError:
            print("timeout")

asyncio.run(main())
"""


class FrozenTimeTests(CommandCase):
    def test_calls_and_timeouts(self) -> None:
        """Both clients get a free lock, and stop waiting for one that is taken."""
        (self.server,) = self.start(TwistedkvProcess)
        for program in (_BLOCKING, _ASYNCIO):
            command = [sys.executable, "-c", _FREEZE + program]
            self.assertEqual(subprocess.check_output(command, env=self.environment(), timeout=HANG_S), b"timeout\n")
