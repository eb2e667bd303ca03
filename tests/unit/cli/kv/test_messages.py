"""The option ``--message``."""

import io

from tests.support.clientside.memorycommands import MemoryCommandCase
from tests.support.members.messages import stored_messages
from twistedkv.cli import session
from twistedkv.cli.failures import CommandError
from twistedkv.cli.kv import keys


class MessageTests(MemoryCommandCase):
    commands = (keys,)

    def setUp(self) -> None:
        super().setUp()
        self.patch(session, "ask_first_server", lambda method, request: None)

    def test_every_write(self) -> None:
        """The message is stored with a TTL, for a prefix that needs a check, and for a transaction."""
        lines = ["put d/a 1", "del d/a", "put d/a 1 --ttl=60", "del --prefix d", "txn"]
        for line in lines:
            self.run_command(*line.split(), "-m", f"ä {line}", stdin=io.BytesIO(b"\nput a 1\n\n\n"))
        self.assertEqual(stored_messages(self.member), [f"ä {line}" for line in lines])

    def test_line_of_a_transaction(self) -> None:
        """A message on one request is refused, because the server would ignore it."""
        for line in (b"put a 1 -m why", b"del a --message=why"):
            self.assertRaises(CommandError, self.run_command, "txn", stdin=io.BytesIO(b"\nput b 1\n%b\n\n\n" % line))
        self.assertEqual(stored_messages(self.member), [])
