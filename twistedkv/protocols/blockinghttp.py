"""One blocking HTTP request, for health checks by programs that have no reactor."""

import socket
import ssl
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPMessage, HTTPSConnection
from typing import Final, NamedTuple

_MAX_BODY_BYTES: Final = 1 << 20


class BlockingResponse(NamedTuple):
    """A response, with at most the first megabyte of its body."""

    status: int
    headers: HTTPMessage
    body: bytes


def blocking_get(
    host: str,
    port: int,
    path: str,
    *,
    timeout_s: float,
    tls: ssl.SSLContext | None = None,
    connected: socket.socket | None = None,
) -> BlockingResponse:
    """Send a GET request on a connection of its own. Proxies and redirects are not followed.

    Args:
        timeout_s: the timeout of each operation on the socket.
        connected: a socket to use and to close, instead of connecting to ``host``.

    Raises:
        OSError: there is no response, or it is not valid HTTP.
    """
    try:
        if tls is None:
            connection = HTTPConnection(host, port, timeout=timeout_s)
        else:
            connection = HTTPSConnection(host, port, timeout=timeout_s, context=tls)
        connection.sock = connected
        with closing(connection):
            connection.request("GET", path)
            with connection.getresponse() as response:
                return BlockingResponse(response.status, response.headers, response.read(_MAX_BODY_BYTES))
    except HTTPException as error:
        raise ConnectionError(str(error)) from error
