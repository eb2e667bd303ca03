"""Deploys while holding a lock. A second deployment waits for up to a minute.

Run ``python deployment.py``.
"""

import sys

from twistedkv.client import BlockingClient

kv = BlockingClient()


def copy_files() -> None:
    print("copying")


def restart() -> None:
    print("restarting")


try:
    with kv.lock("deployment", ttl_s=30, timeout_s=60) as lock:
        for step in copy_files, restart:
            if not lock.is_held:
                sys.exit("the lock was lost, because no server could be reached")
            step()
except TimeoutError:
    sys.exit("another deployment is running")
