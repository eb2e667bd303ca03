"""The name ``localhost``, for tests that must also pass in a minimal system without ``/etc/hosts``."""

import socket


def resolve_localhost(case):
    """Let ``getaddrinfo`` resolve it until the test ends."""
    original = socket.getaddrinfo

    def getaddrinfo(host, *arguments, **options):
        return original("127.0.0.1" if host == "localhost" else host, *arguments, **options)

    case.patch(socket, "getaddrinfo", getaddrinfo)
