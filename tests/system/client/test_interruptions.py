"""Programs that are cancelled or interrupted at any moment leave no key and no lease on a real server."""

import signal

from tests import ROOT
from tests.support.blocks import BLOCKS
from tests.system.client.programs import ProgramCase

ROUNDS = 2000

_WAITS_FOR_A_LOCK = """
import sys
from twistedkv.client import BlockingClient

with BlockingClient(sys.argv[1]).lock("job", ttl_s=600):
    pass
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
        """That includes the start of ``__exit__``, before its first line."""
        self.assertGreater(self.interrupt("steps"), 10 * len(BLOCKS))

    def test_signals_at_random_moments(self):
        self.assertEqual(self.interrupt("signal"), ROUNDS)

    def test_asyncio_timeouts_at_random_moments(self):
        self.assertEqual(self.interrupt("asyncio"), ROUNDS)

    def test_gevent_timeouts_at_random_moments(self):
        self.assertEqual(self.interrupt("gevent"), ROUNDS)

    def test_program_that_ends_leaves_the_queue(self):
        """The program does not close its client, and the lease would last for ten minutes."""
        with self.kv.lock("job"), self.kv.watch(prefix="job/") as changes:
            program = self.python("-c", _WAITS_FOR_A_LOCK, self.server.endpoint)
            next(changes)
            program.send_signal(signal.SIGINT)
            program.communicate()
            self.assertEqual(self.kv.count("job/"), 1)
