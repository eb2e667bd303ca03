"""Distance and slow disks, which treat each program alike because they work through the kernel.

The threads that this module starts end with the process. It is meant for one that
:func:`tests.support.servers.faults.network.run_in_new_network` has started.
"""

import ctypes  # noqa: TID251 - only for system calls
import fcntl
import os
import platform
import select
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from heapq import heappop, heappush
from pathlib import Path
from socket import inet_ntoa
from typing import Final

# From linux/if_tun.h.
_TUNSETIFF: Final = 0x400454CA
_IFF_TUN_WITHOUT_HEADER: Final = 0x1001
_MTU: Final = 1500
# Packets that a machine sends to another one go to the device. Those that it returns, and our own, go to the machines.
_ROUTING: Final = """
link set delay txqueuelen 10000 up
route add default dev delay table 100
rule add priority 10 iif delay lookup main
rule add priority 10 iif lo lookup main
rule add priority 20 lookup 100
"""

# From linux/seccomp.h and linux/filter.h.
_SYSTEM_CALLS: Final = {"x86_64": (317, 74, 75), "aarch64": (277, 82, 83)}  # seccomp, fsync and fdatasync
_SET_MODE_FILTER, _NEW_LISTENER = 1, 8
_LOAD_WORD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_ALLOW, _NOTIFY = 0x7FFF0000, 0x7FC00000
_RECEIVE, _SEND = 0xC0502100, 0xC0182101
_NOTIFICATION_BYTES: Final = 80


def delay_packets(round_trip_s: float, distant_s: Mapping[str, float]) -> None:
    """Put the machines of this process so far apart. The process itself stays next to each of them.

    Args:
        distant_s: the longer round trips of some machines, by address. The caller may add to it later.
    """

    def delay_s(packet: bytes) -> float:
        source, target = inet_ntoa(packet[12:16]), inet_ntoa(packet[16:20])
        return max(round_trip_s, distant_s.get(source, 0), distant_s.get(target, 0)) / 2

    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", b"delay", _IFF_TUN_WITHOUT_HEADER))
    for interface in Path("/proc/sys/net/ipv4/conf").iterdir():
        (interface / "rp_filter").write_text("0")  # packets arrive from the device instead of their sender's link
    subprocess.run(["ip", "-batch", "-"], input=_ROUTING, text=True, check=True)
    _start_delaying(device, lambda: os.read(device, _MTU), lambda packet: os.write(device, packet), delay_s)


def delay_syncs(sync_s: float) -> None:
    """Replace each sync by a wait of this length, in the processes that the calling thread starts from now on."""
    seccomp, fsync, fdatasync = _SYSTEM_CALLS[platform.machine()]
    instructions = [
        (_LOAD_WORD, 0, 0, 0),  # the number of the system call
        (_JUMP_IF_EQUAL, 2, 0, fsync),
        (_JUMP_IF_EQUAL, 1, 0, fdatasync),
        (_RETURN, 0, 0, _ALLOW),
        (_RETURN, 0, 0, _NOTIFY),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *each) for each in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    listener = ctypes.CDLL(None, use_errno=True).syscall(seccomp, _SET_MODE_FILTER, _NEW_LISTENER, program)
    if listener < 0:
        raise OSError(ctypes.get_errno(), "cannot install a seccomp filter")

    def receive_id() -> bytes:
        return fcntl.ioctl(listener, _RECEIVE, bytes(_NOTIFICATION_BYTES))[:8]

    def succeed(call_id: bytes) -> None:
        fcntl.ioctl(listener, _SEND, call_id + bytes(16))  # the result, the error and the flags are 0

    _start_delaying(listener, receive_id, succeed, lambda _: sync_s)


def _start_delaying(
    source: int, receive: Callable[[], bytes], send: Callable[[bytes], object], delay_s: Callable[[bytes], float]
) -> None:
    def run() -> None:
        waiting: list[tuple[float, bytes]] = []
        while True:
            timeout_s = max(waiting[0][0] - time.monotonic(), 0) if waiting else None
            with suppress(FileNotFoundError):  # a signal has ended the sync
                if select.select([source], [], [], timeout_s)[0]:  # epoll would round the timeout to milliseconds
                    arrived_s, item = time.monotonic(), receive()
                    heappush(waiting, (arrived_s + delay_s(item), item))
                while waiting and waiting[0][0] <= time.monotonic():
                    send(heappop(waiting)[1])

    threading.Thread(target=run, daemon=True).start()
