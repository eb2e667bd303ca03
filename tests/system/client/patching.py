"""A program that uses the client under gevent. It prints only "done" if everything works.

Its arguments are a URL, the step before which it patches, and the modules that it does not patch.
"""

import os
import sys
import time

import gevent
from gevent import monkey

url, moment, *excluded = sys.argv[1:]


def patch_before(step):
    if step == moment:
        monkey.patch_all(**dict.fromkeys(excluded, False))


def report_unless_from_gevent(error):
    """gevent's own hook for forks fails in any program with a thread that is older than the patch."""
    if str(error.exc_value) != "_ThreadHandle._set_done() takes no keyword arguments":
        sys.__unraisablehook__(error)


def concurrently(function):
    gevent.joinall([gevent.spawn(function) for _ in range(3)], raise_error=True)


def hold_lock():
    with kv.lock(prefix + "lock"):
        gevent.sleep(0.01)  # The greenlets that wait for the lock must let this one continue.


def run_subprocess():
    import subprocess

    subprocess.run(["true"], check=True)


def fork():
    child = os.fork()
    if child == 0:
        kv.put(prefix + "child", str(os.getpid()))
        before_s = time.process_time()
        gevent.sleep(0.2)
        os._exit(time.process_time() - before_s > 0.05)  # An idle child uses no CPU time.
    assert os.waitpid(child, 0)[1] == 0
    assert kv.get_text(prefix + "child") == str(child)


patch_before("import")
from twistedkv.client import BlockingClient  # noqa: E402

kv, prefix = BlockingClient(url, timeout_s=30), f"{os.getpid()}/"
patch_before("pool")
if moment == "pool":
    gevent.get_hub().threadpool.apply(kv.get, ("a",))
patch_before("call")
concurrently(lambda: kv.get("a"))
patch_before("reconnect")
if moment == "reconnect":
    sys.unraisablehook = report_unless_from_gevent
kv = BlockingClient(url, timeout_s=30)
concurrently(hold_lock)
with kv.lease(30) as lease:
    concurrently(run_subprocess)
    gevent.spawn(fork).get()
    gevent.get_hub().threadpool.apply(kv.put, (prefix + "a", "1", lease))
changes = []
with kv.mirror(prefix + "mirror", changes.append):
    for count in range(1, 4):
        kv.put(prefix + "mirror", str(count))
        while len(changes) < count:
            gevent.sleep(0.01)
print("done")
