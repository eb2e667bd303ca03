"""A program that interrupts each context manager of a client: ``python -m … URL METHOD ROUNDS``.

It fails if a key or a lease is left behind, and prints the number of interruptions.
"""

import sys

if sys.argv[2] == "gevent":
    from gevent import Timeout, monkey

    monkey.patch_all()

import asyncio
import signal
from contextlib import suppress
from contextvars import Context
from itertools import count, cycle
from random import Random
from threading import Thread
from time import monotonic

from tests.support.clientside.blocks import BLOCKS, TTL_S
from tests.support.servers.launchers.processes import HANG_S
from twistedkv.client import BlockingClient, Client
from twistedkv.client.methods import LEASE_LEASES
from twistedkv.pb.rpc_pb2 import LeaseLeasesRequest

url, method, rounds = sys.argv[1], sys.argv[2], int(sys.argv[3])
kv = BlockingClient(url, timeout_s=HANG_S)
random = Random(1)
kept = []  # An application may keep the exception, and with it all frames.


class Interrupted(Exception):
    """Like Celery's SoftTimeLimitExceeded, it is an ordinary exception."""


def interrupt(*_):
    raise Interrupted


def report_unraisable(unraisable):
    """Python drops an exception that a signal handler raises in any ``__del__`` method, which is not our fault."""
    if unraisable.exc_type is not Interrupted:
        sys.__unraisablehook__(unraisable)


def check(what, expected=0):
    """Wait until there are as many keys as expected, and no leases besides that of this program."""
    deadline_s = monotonic() + HANG_S
    while True:
        leases = len(kv.call(LEASE_LEASES, LeaseLeasesRequest()).leases) - 1
        keys = kv.get_prefix("")
        if not leases and len(keys) == expected:
            return
        assert monotonic() < deadline_s, (what, leases, keys)


def use(block):
    with block:
        pass


def try_in_vain(lock):
    assert lock.acquire(False) is False


def at_step(step, block, use=use):
    """Raise an exception at one of the points where Python runs signal handlers: where a call begins or has ended."""
    steps = count()

    def profile(frame, event, argument):
        if event in ("call", "c_return") and next(steps) == step and frame.f_code is not at_step.__code__:
            interrupt()

    try:
        sys.setprofile(profile)
        use(block)
    except Interrupted as error:
        kept.append(error)
        return True
    finally:
        sys.setprofile(None)
    return next(steps) > step


def at_every_step(lease):
    for name, make in BLOCKS.items():
        for step in count():
            was_running = at_step(step, make(kv, lease))
            check((name, step))
            if not was_running:
                break
    with kv.lock("job", lease) as holder:
        for lock in holder, kv.lock("job", lease), kv.lock("job", ttl_s=TTL_S):
            for step in count():
                was_running = Context().run(at_step, step, lock, try_in_vain)  # The context makes it another caller.
                check(("try", step), 1)
                assert kv.txn([holder.held]), step
                if not was_running:
                    break
    return len(kept)


def by_signal(delay_s, make, lease):
    try:
        signal.setitimer(signal.ITIMER_REAL, delay_s)
        use(make(kv, lease))
        signal.setitimer(signal.ITIMER_REAL, 0)
    except Interrupted as error:
        kept.append(error)
        return True
    return False


def by_gevent(delay_s, make, lease):
    with suppress(Interrupted), Timeout(delay_s, Interrupted):
        use(make(kv, lease))
        return False
    return True


async def in_task(delay_s, make, lease):
    with suppress(TimeoutError):
        async with asyncio.timeout(delay_s), make(asyncio_kv, lease):
            pass
        return False
    return True


def by_asyncio(*arguments):
    return asyncio.run_coroutine_threadsafe(in_task(*arguments), loop).result()


def at_random(try_once, lease):
    """Keep each delay near the time that its block needs, so that all steps are hit on a machine of any speed."""
    limits_s, interruptions = dict.fromkeys(BLOCKS, 0.005), 0
    for name in cycle(BLOCKS):
        was_interrupted = try_once(random.uniform(0.01, 1) * limits_s[name], BLOCKS[name], lease)
        limits_s[name] *= 1.05 if was_interrupted else 0.8
        interruptions += was_interrupted
        check(name)
        if interruptions == rounds:
            return interruptions


sys.unraisablehook = report_unraisable
with kv.lease(TTL_S) as lease:
    if method == "steps":
        print(at_every_step(lease))
    elif method == "asyncio":
        loop, asyncio_kv = asyncio.new_event_loop(), Client(url, timeout_s=HANG_S)
        Thread(target=loop.run_forever, daemon=True).start()  # The loop must go on during the checks.
        print(at_random(by_asyncio, lease))
    else:
        signal.signal(signal.SIGALRM, interrupt)
        print(at_random(by_gevent if method == "gevent" else by_signal, lease))
