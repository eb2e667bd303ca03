"""Many watchers under load."""

from tests.long import scaled
from tests.support.load.soak_watch import soak, visit
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import TwistedkvProcess

_SOAK_SECONDS = scaled(10)
_THOROUGH_S = 60.0
# How much a server's memory may grow while one of its watchers leaves 500 bytes for each put unread.
_MOST_GROWTH_BYTES = 48 << 20
_VISITS = scaled(20)
_MOST_GROWTH_BY_VISITS_BYTES = 4 << 20


class SoakTests(ServerCase):
    """A thousand watchers at a time."""

    def test_a_thousand_watchers_under_load(self) -> None:
        """Each watcher receives all writes once and in order. One that does not read needs no memory, and receives
        everything later."""
        (server,) = self.start(TwistedkvProcess)
        outcome = soak(server, _SOAK_SECONDS)
        self.assertGreater(outcome.puts, 10 * _SOAK_SECONDS)
        if _SOAK_SECONDS >= _THOROUGH_S:  # in less a busy machine may not write enough for a watcher to fall behind
            self.assertGreaterEqual(outcome.slow_watchers, 1)
        self.assertLess(outcome.rss_after - outcome.rss_before, _MOST_GROWTH_BYTES)

    def test_watchers_that_come_and_go(self) -> None:
        """The server's memory levels off, although its garbage collector freezes objects while they wait."""
        (server,) = self.start(TwistedkvProcess, plaintext=True)
        for _ in range(5):
            visit(server)
        rss_before = server.rss_bytes()
        for _ in range(_VISITS):
            visit(server)
        self.assertLess(server.rss_bytes() - rss_before, _MOST_GROWTH_BY_VISITS_BYTES)
