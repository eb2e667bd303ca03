"""A server that gets little CPU time, as on a machine that swaps or has used up its CPU credits."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event
from typing import Final

from tests.support.servers.launchers.processes import ServerProcess

PERIOD_S: Final = 0.3
_RUNNING_S: Final = 0.03


@contextmanager
def starved(server: ServerProcess) -> Iterator[None]:
    """Let a server run for only 30 ms of every 300."""
    ended = Event()

    def starve() -> None:
        while not ended.wait(_RUNNING_S):
            server.pause()
            ended.wait(PERIOD_S - _RUNNING_S)
            server.resume()

    with ThreadPoolExecutor(1) as thread:
        starving = thread.submit(starve)
        try:
            yield
        finally:
            ended.set()
            starving.result()
