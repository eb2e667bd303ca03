"""When ``certs revoke`` fails although the revocation is recorded."""

from contextlib import redirect_stderr
from io import StringIO

from twisted.internet import error
from twisted.internet.defer import Deferred
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.cli.admin.clustercerts import check_confirmations
from twistedkv.cli.failures import CommandError
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.pb.certificates_pb2 import Confirmation

URL = "https://127.0.0.1:2379"


class ConfirmationTests(SynchronousTestCase):
    def check(self, *outcomes: Confirmation.Outcome) -> Deferred[None]:
        self.reactor = MemoryReactorClock()
        confirmations = [
            Confirmation(member=f"m{number}", outcome=each, client_urls=[URL]) for number, each in enumerate(outcomes)
        ]
        return Deferred.fromCoroutine(check_confirmations(Channel([Endpoint.parse(URL)], self.reactor), confirmations))

    def fail_to_connect(self, reason: Exception) -> None:
        _, _, factory, *_ = self.reactor.tcpClients[-1]
        factory.clientConnectionFailed(None, Failure(reason))

    def test_unconfirmed(self) -> None:
        """The error names just the members that have not confirmed."""
        with redirect_stderr(StringIO()) as output:
            self.successResultOf(self.check(Confirmation.CONFIRMED))
        self.assertIn("m0", output.getvalue())
        for each in (Confirmation.NO_ANSWER, Confirmation.EARLIER_RELEASE, Confirmation.NOT_FOLLOWING, 99):
            failure = self.failureResultOf(self.check(Confirmation.CONFIRMED, each), CommandError)
            self.assertEqual([name in str(failure.value) for name in ("m0", "m1")], [False, True])

    def test_not_running(self) -> None:
        """A member whose peer and client ports both refuse connections is named, but serves nobody."""
        checked = self.check(Confirmation.PORT_CLOSED)
        with redirect_stderr(StringIO()) as output:
            self.fail_to_connect(error.ConnectionRefusedError())
        self.successResultOf(checked)
        self.assertIn("m0", output.getvalue())

    def test_firewall(self) -> None:
        """A closed peer port does not suffice if the client port is open, or does not answer."""
        checked = self.check(Confirmation.PORT_CLOSED)
        self.fail_to_connect(error.TimeoutError())
        self.failureResultOf(checked, CommandError)
        checked = self.check(Confirmation.PORT_CLOSED)
        _, _, factory, *_ = self.reactor.tcpClients[-1]
        factory.buildProtocol(None).makeConnection(StringTransport())
        self.failureResultOf(checked, CommandError)
