"""tkv's ``--max-request-bytes`` and ``--max-recv-bytes``."""

import json

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.launchers.processes import TwistedkvProcess


class LimitTests(CommandCase):
    def setUp(self) -> None:
        super().setUp()
        (self.server,) = self.start(TwistedkvProcess, options=["--max-request-bytes=4MB"], plaintext=True)

    def test_limits_apply_only_when_they_are_set(self) -> None:
        self.tkv("put", "k", stdin="x" * 3_000_000)
        for login in ((), ("--user=a:b",)):  # With a user, a channel makes the call.
            self.assertIn(
                "--max-request-bytes", self.refusal(*login, "--max-request-bytes=1kB", "put", "k", "y" * 1000)
            )
            self.assertIn("--max-recv-bytes", self.refusal(*login, "--max-recv-bytes=1MB", "get", "k"))
        self.assertIn(
            "--max-recv-bytes", self.run_command("--max-recv-bytes=1MB", "watch", "--rev=1", "k", status=5).stderr
        )

    def test_import_divides_its_reads_and_writes(self) -> None:
        self.path("keys.json").write_text(json.dumps({f"a/{number:0100}": "v" for number in range(200)}))
        self.tkv("--max-request-bytes=2kB", "import", "keys.json", "--yes")
        self.assertEqual(self.tkv_json("get", "--prefix", "a/")["count"], 200)
