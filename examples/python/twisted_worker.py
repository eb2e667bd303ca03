"""A Twisted program that holds a lock, and releases it immediately on Ctrl-C or SIGTERM.

Run ``python twisted_worker.py``. Those signals stop the reactor without exiting a coroutine's ``async with`` blocks, so
the program cancels its coroutine before the shutdown.
"""

from contextlib import suppress
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import react

from twistedkv.client import Client


async def work() -> None:
    with suppress(CancelledError):
        async with Client() as kv, kv.lock("worker", ttl_s=60):
            print("working", flush=True)
            await Deferred()  # your work


def main(reactor: Any) -> Deferred[None]:
    working = Deferred.fromCoroutine(work())

    def stop() -> Deferred[None]:
        working.cancel()
        return working  # the reactor waits for it

    reactor.addSystemEventTrigger("before", "shutdown", stop)
    return working


react(main)
