"""The process of a test server, started by :func:`twistedkv.testing.server`.

It prints its URL when clients can connect. It exits when its standard input is closed, and shuts down on SIGTERM.
"""

import gc
import json
import os
import socket
import sys
from contextlib import suppress
from random import SystemRandom
from typing import Any, Final

from twisted.internet import reactor  # noqa: TID251 - the process is ours
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.stdio import StandardIO
from twisted.logger import globalLogBeginner, textFileLogObserver
from twisted.python.failure import Failure

from twistedkv import embed

# From 32768 on, Linux assigns ports to outgoing connections, which could take that of a stopped server.
_PORTS: Final = range(10_000, 32_000)
_ALL_ENTRIES: Final = 10**9  # The log is never compacted, so that it stays complete.


class ExitWithParent(Protocol):
    """Reads standard input, and exits when the process that started this one does."""

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        os._exit(0)  # There is nothing to save.


async def serve(data_dir: str, tls: bool, options: dict[str, Any]) -> str:
    """Start a member on free ports; returns its URL."""
    while True:
        defaults: dict[str, Any] = {
            "data_dir": data_dir,
            "storage": "memory:",  # The database is filled from the log when the server is started again.
            "snapshot_count": _ALL_ENTRIES,
            "unsafe_no_fsync": True,
            "allow_plaintext": True,
            "listen_client_urls": f"http{'s' * tls}://127.0.0.1:{_free_port()}",
            "listen_peer_urls": "http://127.0.0.1:0",
        }
        member = embed.member(**defaults | options)
        member.startService()
        try:
            await member.when_ready()
        except CannotListenError:  # Another process has taken a port meanwhile.
            await member.stopService()
            if not options.keys().isdisjoint(("listen_client_urls", "listen_peer_urls")):
                raise  # These options choose the port, so another attempt would fail, too.
        else:
            reactor.addSystemEventTrigger("before", "shutdown", member.stopService)
            gc.enable()  # The collector was disabled for a faster start.
            return str(member.config.listen_client_urls[0])


def _free_port() -> int:
    while True:
        port = SystemRandom().choice(_PORTS)
        with socket.socket() as attempt, suppress(OSError):
            attempt.bind(("127.0.0.1", port))
            return port


def _exit_with_error(failure: Failure) -> None:
    sys.stderr.write(f"{failure.getErrorMessage()}\n")
    sys.stderr.flush()
    os._exit(1)


def main() -> None:
    """Run the server until standard input is closed."""
    globalLogBeginner.beginLoggingTo([textFileLogObserver(sys.stderr)], redirectStandardIO=False)
    embed.use_monotonic_time(reactor)
    stdio = StandardIO(ExitWithParent())
    starting = Deferred.fromCoroutine(serve(**json.loads(sys.argv[1])))
    starting.addCallbacks(lambda url: stdio.write(f"{url}\n".encode()), _exit_with_error)
    reactor.run()
