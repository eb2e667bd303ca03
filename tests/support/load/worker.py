"""A program that uses the client library through outages: it leads, mirrors keys, or is registered.

``python -m tests.support.load.worker ROLE CA CERTIFICATE KEY ENDPOINT…`` prints a line of JSON for each event until
SIGTERM. The times are those of the monotonic clock, which all processes of a machine share.
"""

import asyncio
import json
import signal
import sys
import time
from collections.abc import Awaitable, Callable

from twistedkv.client import Change, Client

TTL_S = 2
MIRRORED = "w/"
REGISTERED = "workers/1"


def report(event: str, **facts: object) -> None:
    """Print an event."""
    print(json.dumps({"event": event, "s": time.monotonic(), **facts}), flush=True)


async def lead(kv: Client) -> None:
    """Report when it begins and stops to lead."""
    async with kv.leading("boss", ttl_s=TTL_S) as leading:

        async def work() -> None:
            report("leads", revision=leading.revision)
            try:
                await asyncio.Event().wait()
            finally:
                report("stops")

        report("ready")
        await leading.run(work)


async def mirror(kv: Client) -> None:
    """Report each change, and all keys in the end."""

    def changed(change: Change) -> None:
        report("change", key=change.key.decode(), revision=change.revision)

    async with kv.mirror(MIRRORED, changed) as keys:
        report("ready")
        try:
            await asyncio.Event().wait()
        finally:
            report("keys", keys={bytes(key).decode(): value.decode() for key, value in keys.items()})


async def register(kv: Client) -> None:
    """Keep a key."""
    async with kv.register(REGISTERED, "here", TTL_S):
        report("ready")
        await asyncio.Event().wait()


ROLES: dict[str, Callable[[Client], Awaitable[None]]] = {"lead": lead, "mirror": mirror, "register": register}


async def main(role: str, ca: str, certificate: str, key: str, *endpoints: str) -> None:
    """Play a role until SIGTERM."""
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    try:
        async with Client(*endpoints, ca_file=ca, cert_file=certificate, key_file=key) as kv:
            await ROLES[role](kv)
    except asyncio.CancelledError:
        return


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
