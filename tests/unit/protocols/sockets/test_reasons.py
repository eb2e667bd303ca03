"""The words for a failed connection."""

import errno

from twisted.internet import error
from twisted.internet.address import IPv4Address
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.protocols.sockets.reasons import connection_reason


class ReasonTests(SynchronousTestCase):
    def test_reasons(self):
        """The reason says what has happened, without error numbers. Other errors keep their text."""
        for failure, expected in (
            (error.getConnectError((errno.ECONNREFUSED, "Connection refused")), "^connection refused"),
            (error.getConnectError((errno.ENETUNREACH, "Network is unreachable")), "^Network is unreachable$"),
            (error.getConnectError((errno.EHOSTUNREACH, "No route to host")), "^No route to host$"),
            (error.TimeoutError(), "timed out$"),
            (error.ConnectingCancelledError(IPv4Address("TCP", "10.0.0.2", 2380)), "timed out$"),
            (error.DNSLookupError("b"), "resolved$"),
            (error.ConnectionLost(), "lost$"),
            (error.ConnectError(string="no address"), "^no address$"),
            (ValueError("Bad header"), "^Bad header$"),
        ):
            self.assertRegex(connection_reason(failure), expected)
