"""``lease``: the hint for an ID in decimal."""

from io import BytesIO

from tests.support.clientside.memorycommands import MemoryCommandCase
from twistedkv.cli import session
from twistedkv.cli.failures import CommandError, ExitStatus, hint, lease_id_hint
from twistedkv.cli.kv import lease
from twistedkv.cli.options import GlobalSettings
from twistedkv.errors import LeaseNotFoundError
from twistedkv.pb.methods import LEASE_GRANT
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest

_HEX_OF_1000 = "00000000000003e8"


class DecimalIDTests(MemoryCommandCase):
    commands = (lease,)

    def test_out_of_range(self) -> None:
        """A usual ID in decimal is too large for a hexadecimal one."""
        for words in (
            ("lease", "revoke"),
            ("lease", "timetolive"),
            ("lease", "keep-alive"),
            ("put", "a", "b", "--lease"),
        ):
            error = self.assertRaises(CommandError, self.tkv, *words, str(0x694D5765FC71500B))
            self.assertEqual(error.status, ExitStatus.BAD_ARGUMENTS)
            self.assertIn("694d5765fc71500b", hint(str(error), GlobalSettings()))

    def test_not_found(self) -> None:
        """A small ID in decimal names another lease. The error and its status stay those of etcdctl."""
        for words, status in {
            ("revoke",): ExitStatus.ERROR,
            ("keep-alive", "--once"): ExitStatus.BAD_CONNECTION,
        }.items():
            error = self.assertRaises(CommandError, self.tkv, "lease", *words, "1000")
            self.assertEqual(error.status, status)
            self.assertIn(_HEX_OF_1000, error.hint)

    def test_not_found_without_an_error(self) -> None:
        """If the command succeeds for an unknown lease, the hint is on standard error."""
        self.patch(lease, "prepare_long_run", lambda: None)
        for command in ("timetolive", "keep-alive"):
            result = self.run_command("lease", command, "1000")
            self.assertIn(_HEX_OF_1000, result.stderr)
            self.assertNotIn(_HEX_OF_1000, result.stdout)

    def test_error_of_a_request(self) -> None:
        """The server's own error keeps its text and status."""
        self.patch(session, "ask_first_server", lambda method, request: None)
        for words in (("put", "a", "b", "--lease=1000"), ("txn",)):
            stdin = BytesIO(b"\nput a b\nput c d --lease=1000\n\n\n")
            error = self.assertRaises(CommandError, self.run_command, *words, stdin=stdin)
            self.assertEqual((str(error), error.status), (LeaseNotFoundError.text, ExitStatus.ERROR))
            self.assertIn(_HEX_OF_1000, error.hint)

    def test_comparison(self) -> None:
        stdin = BytesIO(b'lease("a") = "%d"\n\n\n\n' % 0x694D5765FC71500B)
        self.assertIn("694d5765fc71500b", self.assertRaises(CommandError, self.run_command, "txn", stdin=stdin).hint)

    def test_no_hint(self) -> None:
        """There is no hint for a lease that exists, or for an ID that cannot be another one in decimal."""
        self.call(LEASE_GRANT, LeaseGrantRequest(ID=0x1000, TTL=60))
        for words in (("timetolive",), ("keep-alive", "--once"), ("revoke",)):
            self.assertEqual(self.run_command("lease", *words, "1000").stderr, "")
        self.assertEqual(lease_id_hint("3e8", "7", "0000000000001000", str(2**63), "9" * 5000, ""), "")
