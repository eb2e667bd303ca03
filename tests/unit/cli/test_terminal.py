"""What commands do in a terminal."""

import signal

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.cli.terminal import prompting


class PromptTests(SynchronousTestCase):
    def test_interrupted_before(self) -> None:
        """Ctrl-C just before a prompt ends it, too. The handler of the running command is the default one then."""
        self.addCleanup(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.SIG_DFL))
        with self.assertRaises(KeyboardInterrupt), prompting():
            self.fail("the prompt has begun")
        self.assertIs(signal.getsignal(signal.SIGINT), signal.SIG_DFL)
