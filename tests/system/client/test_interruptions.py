"""Programs that are cancelled or interrupted at any moment leave no key and no lease on a real server."""

import signal

from tests import ROOT
from tests.support.clientside.blocks import BLOCKS
from tests.support.servers.launchers.processes import HANG_S
from tests.system.client.programs import ProgramCase

ROUNDS = 2000

_WAITS_FOR_A_LOCK = """
import sys
from twistedkv.client import BlockingClient

with BlockingClient(sys.argv[1]).lock("job", ttl_s=600):
    pass
"""
# The handler runs while the client's greenlet is the current one.
_EXITS_UNDER_GEVENT = """
from gevent import monkey; monkey.patch_all()
import signal, sys, threading
from twistedkv.client import BlockingClient
from twistedkv.client.loopthread import LoopThread

signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
with BlockingClient(sys.argv[1]).lock("job", ttl_s=600):
    LoopThread.current()._loop.call_soon_threadsafe(signal.raise_signal, signal.SIGTERM)
    threading.Event().wait()
"""


class InterruptionTests(ProgramCase):
    def interrupt(self, method):
        """Run the program, which fails if anything is left, and return the number of interruptions."""
        program = self.python(
            "-m", "tests.system.client.interrupting", self.server.endpoint, method, str(ROUNDS), cwd=ROOT
        )
        output, errors = program.communicate()
        self.assertEqual((program.returncode, errors), (0, ""), errors)
        return int(output)

    def test_exception_at_every_step(self):
        """An exception at any step leaves nothing behind, even at the start of ``__exit__``, before its first line."""
        self.assertGreater(self.interrupt("steps"), 10 * len(BLOCKS))

    def test_signals_at_random_moments(self):
        self.assertEqual(self.interrupt("signal"), ROUNDS)

    def test_asyncio_timeouts_at_random_moments(self):
        self.assertEqual(self.interrupt("asyncio"), ROUNDS)

    def test_gevent_timeouts_at_random_moments(self):
        self.assertEqual(self.interrupt("gevent"), ROUNDS)

    def test_signal_in_the_greenlet_of_the_client_ends_the_program(self):
        program = self.python("-c", _EXITS_UNDER_GEVENT, self.server.endpoint)
        self.assertEqual((program.wait(HANG_S), self.kv.count("job/")), (7, 0))

    def test_program_that_ends_leaves_the_queue(self):
        """The program does not close its client, and the lease would last for ten minutes."""
        with self.kv.lock("job"), self.kv.watch(prefix="job/") as changes:
            program = self.python("-c", _WAITS_FOR_A_LOCK, self.server.endpoint)
            next(changes)
            program.send_signal(signal.SIGINT)
            program.communicate()
            self.assertEqual(self.kv.count("job/"), 1)
