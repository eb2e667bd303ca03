"""Serves the console on this machine only, for the command ``ui``."""

from collections.abc import Callable
from math import inf
from typing import Any, Final

from twistedkv.console.jobs.job import JobState
from twistedkv.console.sessions import ConsoleSession, SessionStore
from twistedkv.console.site import PATH, ConsoleSite
from twistedkv.protocols.httpserver import HTTP1Server
from twistedkv.protocols.port import HTTPPort
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.status import LogFailure
from twistedkv.scheduling.reactor import Reactor

LOOPBACK: Final = "127.0.0.1"
_LAST_TRANSACTION_S: Final = 3.0  # When the console stops, it waits this long for the current transaction of a job.


class ConsoleServer:
    """Serves the console on a loopback port. Browsers need a token to use it.

    Attributes:
        url: the address with a token, which can be opened any number of times.
        port: the port that the server listens on.

    Args:
        session: shared by all browsers that have the token.
        wall_s: returns the wall-clock time in seconds since 1970.
    """

    def __init__(
        self, session: ConsoleSession, reactor: Reactor, wall_s: Callable[[], float], log_failure: LogFailure
    ) -> None:
        self._session = session
        self._sessions = SessionStore(reactor, max_idle_s=inf)
        site = ConsoleSite(self._sessions, wall_s, log_failure, hosts={LOOPBACK, "localhost"})
        write_batch = WriteBatch(reactor)
        self._http = HTTPPort(reactor, None, HTTP1Server(reactor, site, write_batch).connection, write_batch)
        self.port = 0
        self.url = ""

    def start(self, port: int) -> None:
        """Listen on ``port``, or on a free port if it is 0, and begin to sample the members.

        Raises:
            twisted.internet.error.CannotListenError: the port is in use.
        """
        address: Any = self._http.listen(LOOPBACK, port, None).getHost()
        self.port = address.port
        self.url = self._invite(once=False)
        self._session.monitor.is_wanted = lambda: True
        self._session.monitor.sample()

    def url_for_browser(self) -> str:
        """An address that works once. Other users of this machine can see the command line that starts a browser."""
        return self._invite(once=True)

    def _invite(self, once: bool) -> str:
        return f"http://{LOOPBACK}:{self.port}{PATH}?token={self._sessions.invite(self._session, once)}"

    async def stop(self) -> list[str]:
        """Stop the jobs, and close the port and all connections. Returns a sentence for each job that was cut off."""
        jobs = self._session.jobs
        running = jobs.running()
        self._session.monitor.stop()
        jobs.stop_jobs()
        limit = self._session.channel.reactor.callLater(_LAST_TRANSACTION_S, jobs.abort_jobs)
        try:
            await jobs.close()
        finally:
            if limit.active():
                limit.cancel()
        await self._http.stop()
        return [job.describe_stop() for job in running if job.state is JobState.STOPPED]
