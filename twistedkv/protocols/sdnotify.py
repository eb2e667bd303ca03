"""Sends notifications to systemd, or to another service manager with its protocol. Source: sd_notify(3)."""

import socket
from typing import Final

NOTIFY_SOCKET: Final = "NOTIFY_SOCKET"  # The environment variable with the address.


def notify(address: str | None, message: bytes) -> None:
    """Send a message to the service manager, unless there is no address.

    An address that begins with @ is an abstract socket. Raises OSError rather than blocking.
    """
    if address:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.setblocking(False)
            sender.sendto(message, f"\0{address[1:]}" if address.startswith("@") else address)
