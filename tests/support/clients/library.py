"""Our own client library, connected to servers of a test."""

from tests.support.servers.launchers.processes import HANG_S, ServerProcess
from twistedkv.client import Client


def client_of(*servers: ServerProcess, user: str = "", password: str = "") -> Client:
    """Create a client for these servers, with timeouts that are long enough for a busy machine."""
    tls = servers[0].tls
    assert tls is not None
    return Client(
        *(server.endpoint for server in servers),
        ca_file=str(tls.ca),
        cert_file=str(tls.client_cert),
        key_file=str(tls.client_key),
        user=user,
        password=password,
        timeout_s=HANG_S,
    )
