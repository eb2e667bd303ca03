"""What the global options say about the connection, and what is refused before there is one."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.cli.connections.target import CommandTarget
from twistedkv.cli.failures import CommandError
from twistedkv.cli.options import GlobalSettings


class TargetTests(SynchronousTestCase):
    def refusal(self, **options: object) -> tuple[str, int]:
        """The error and exit status for these options."""
        chosen = GlobalSettings(is_complete=True, given=set(options), **options)  # type: ignore[arg-type]
        error = self.assertRaises(CommandError, CommandTarget.of, chosen)
        return str(error), error.status

    def test_certificates_that_are_missing(self) -> None:
        """Text and status are etcdctl's."""
        url = ("https://127.0.0.1:1",)
        missing = "open missing: no such file or directory"
        self.assertEqual(self.refusal(endpoints=url, cacert="missing"), (missing, 128))
        self.assertEqual(self.refusal(endpoints=url, cert="missing", key="missing"), (missing, 128))
        self.assertEqual(
            self.refusal(endpoints=url, cert="a"), ("KeyFile and CertFile must both be present[key: , cert: a]", 128)
        )

    def test_no_endpoint(self) -> None:
        """``--endpoints=$UNSET`` does not mean the member on this machine."""
        self.assertEqual(self.refusal(endpoints=()), ("--endpoints is empty: no available endpoints", 2))
        self.assertEqual(CommandTarget.of(GlobalSettings(is_complete=True)).endpoints[0].text, "127.0.0.1:2379")
