"""Prepares curl's connection as a channel would: chooses a server, renews the certificate, and logs in."""

from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from twistedkv.cli.connections.oneshot import BlockingConnection, open_socket
from twistedkv.cli.connections.target import CommandTarget
from twistedkv.cli.failures import CommandError
from twistedkv.cli.options import GlobalSettings
from twistedkv.cli.session import run_connected
from twistedkv.client.config.target import lacks_certificates
from twistedkv.client.transport.endpoints import ConnectError, Endpoint
from twistedkv.client.transport.renewal import is_check_due
from twistedkv.errors import AuthNotEnabledError, KVError
from twistedkv.pb.methods import AUTH_STATUS, AUTHENTICATE
from twistedkv.pb.rpc_pb2 import AuthenticateRequest, AuthStatusRequest
from twistedkv.protocols.tls.contexts import CertificateError, client_context

if TYPE_CHECKING:  # slow to import
    from twistedkv.client.transport.channel import Channel

CANNOT_CONNECT: Final = 7  # curl exits with this status if it cannot connect.


class _Health(Enum):
    READY = auto()
    NOT_READY = auto()  # The server is, for example, a standby, a learner, or a member without a leader.
    UNREACHABLE = auto()


def find_target(settings: GlobalSettings) -> CommandTarget:
    """The servers and credentials. This connects only if DNS names the servers, or if certificates are due or missing.

    Raises:
        CommandError: no certificates were found, and no server answers without them.
    """
    target = CommandTarget.of(settings)
    # Without certificates, an address means http://. But its member may be starting, or belong to another user.
    is_guess = lacks_certificates(settings) and any("://" not in endpoint.text for endpoint in target.endpoints)
    if not (is_guess or settings.discovery_srv or is_check_due(target.tls)):
        return target

    async def connect(channel: Channel) -> None:
        try:
            await channel.unary(AUTH_STATUS, AuthStatusRequest())
        except KVError as error:  # For all other errors, curl's own request will show what is wrong.
            if is_guess and isinstance(error, ConnectError):
                raise CommandError(error.text, CANNOT_CONNECT) from None

    run_connected(connect)
    # The new target includes the servers and certificates that the channel has found.
    return CommandTarget.of(settings)


def choose_endpoint(target: CommandTarget, timeout_s: float) -> Endpoint:
    """The first server that is ready, or else the first that answers, or else the first. curl reports its error."""
    endpoints = target.known_endpoints
    if len(endpoints) == 1:
        return endpoints[0]
    answering = []
    for endpoint in endpoints:
        health = _health_of(endpoint, target, timeout_s)
        if health is _Health.READY:
            return endpoint
        if health is _Health.NOT_READY:
            answering.append(endpoint)
    return (answering or endpoints)[0]


def log_in(endpoint: Endpoint, target: CommandTarget, timeout_s: float) -> str:
    """A token for the user's password; empty if authentication is disabled.

    Raises:
        CommandError: the server cannot be reached.
        KVError: it refuses the login.
    """
    request = AuthenticateRequest(name=target.user, password=target.password)
    try:
        context = client_context(target.tls, verify=target.verify) if endpoint.secure else None
        with BlockingConnection(endpoint, context, timeout_s) as connection:
            return connection.unary(AUTHENTICATE, request, timeout_s).token
    except AuthNotEnabledError:
        return ""
    except (OSError, CertificateError) as error:
        raise CommandError(f"cannot log in at {endpoint}: {error}", CANNOT_CONNECT) from None


def _health_of(endpoint: Endpoint, target: CommandTarget, timeout_s: float) -> _Health:
    """Ask for a server's health as a load balancer does: without a user, and without a line in the audit log."""
    from twistedkv.protocols.blockinghttp import blocking_get  # slow to import

    try:
        context = client_context(target.tls, ("http/1.1",), target.verify) if endpoint.secure else None
        connected = open_socket(endpoint, context, timeout_s)
        response = blocking_get(endpoint.host, endpoint.port, "/readyz", timeout_s=timeout_s, connected=connected)
    except OSError, CertificateError:
        return _Health.UNREACHABLE
    return _Health.READY if response.status == 200 else _Health.NOT_READY
