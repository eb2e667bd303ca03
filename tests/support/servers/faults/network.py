"""Machines whose network a test can interrupt.

Each machine is a network namespace of Linux, and the test itself runs in another one. They are connected only to each
other, so no packet reaches a real network. The kernel removes a namespace with its last process, so nothing remains of
them when a test fails or is killed.
"""

import ctypes  # noqa: TID251 - only for system calls
import os
import subprocess
import threading
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from multiprocessing import get_context
from pathlib import Path
from typing import Final

from tests.support.programs import require

NETWORKS: Final = "10.98.0.0/16"  # This range has the addresses of all machines.
_CLONE_NEWNET: Final = 0x40000000  # linux/sched.h


def can_create_namespaces() -> bool:
    """Whether this user may create network namespaces."""
    require("ip", package="iproute2")
    attempt = subprocess.run(["unshare", "--net", "ip", "link", "set", "lo", "up"], capture_output=True, check=False)
    return attempt.returncode == 0


def run_in_new_network[**P, T](function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Call a function in a new process that has a network of its own, and return its result.

    The present process cannot change its network, because the threads of libraries would remain in the old one.
    """
    with ProcessPoolExecutor(1, get_context("spawn"), initializer=_enter_new_network) as process:
        return process.submit(function, *args, **kwargs).result()


class Machine:
    """A machine with a link to the process that creates it, which forwards packets between its machines.

    That process must have been started by :func:`run_in_new_network`.

    Args:
        number: of its network, from 1.
    """

    def __init__(self, number: int) -> None:
        self.address, gateway = f"10.98.{number}.2", f"10.98.{number}.1"
        self._link = f"machine{number}"  # our end
        self._thread = ThreadPoolExecutor(1, initializer=_enter_new_network)
        namespace = f"/proc/{os.getpid()}/task/{self.run(threading.get_native_id)}/ns/net"
        _ip("link", "add", self._link, "type", "veth", "peer", "name", "eth0", "netns", namespace)
        _ip("address", "add", f"{gateway}/24", "dev", self._link)
        _ip("link", "set", self._link, "up")
        self.run(_ip, "address", "add", f"{self.address}/24", "dev", "eth0")
        self.run(_ip, "link", "set", "eth0", "up")
        self.run(_ip, "route", "add", "default", "via", gateway)

    def run[**P, T](self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Call a function on this machine, and return its result. Processes that it starts stay there."""
        return self._thread.submit(function, *args, **kwargs).result()

    def unplug(self) -> None:
        """Take the link down."""
        _ip("link", "set", self._link, "down")

    def plug_in(self) -> None:
        """Take the link up again."""
        _ip("link", "set", self._link, "up")

    def cut_off(self, other: Machine) -> None:
        """Drop all packets between this machine and another one."""
        self._change_rules("add", other)

    def reconnect(self, other: Machine) -> None:
        """Deliver packets between this machine and another one again."""
        self._change_rules("delete", other)

    def _change_rules(self, change: str, other: Machine) -> None:
        for source, target in ((self, other), (other, self)):
            _ip("rule", change, "from", source.address, "to", target.address, "blackhole")


def _enter_new_network() -> None:
    """Move this thread, and the threads and processes that it starts from now on, to a new network without links."""
    if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "cannot create a network namespace")
    _ip("link", "set", "lo", "up")
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")  # only in that network


def _ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True, stdin=subprocess.DEVNULL)
