"""Determines the servers and credentials: from options and variables, a saved profile, or a member on this machine."""

import os
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field
from typing import Final, Self

from twistedkv.client.config.certificates import certificates_for, is_plain
from twistedkv.client.config.options import PREFIXES, ConnectionOptions, SetupError
from twistedkv.client.config.profiles import LOCAL, Profile, ask_password_command, load_profiles, members_file
from twistedkv.client.methods import API_VERSION
from twistedkv.client.transport.autosync import KnownMembers
from twistedkv.client.transport.endpoints import LOOPBACK_HOSTS, Endpoint
from twistedkv.protocols.grpc.client import Metadata
from twistedkv.protocols.tls.contexts import TLSConfig

DEFAULT_ENDPOINT: Final = "127.0.0.1:2379"
# Any of these options replaces the current profile as a whole.
_SERVER_OPTIONS: Final = frozenset({"cacert", "cert", "key", "endpoints", "discovery_srv"})


@dataclass(frozen=True, slots=True)
class ConnectionTarget:
    """The servers and credentials of a connection."""

    endpoints: tuple[Endpoint, ...]
    tls: TLSConfig
    verify: bool  # Whether to verify the servers' certificates.
    user: str
    password: str
    token: str  # A token that the user has given instead of a password.
    members: KnownMembers | None = field(default=None, compare=False)  # The member list for auto-sync.

    @property
    def known_endpoints(self) -> Sequence[Endpoint]:
        """The ``endpoints``, and those that auto-sync has found earlier, in the order of preference."""
        return self.endpoints if self.members is None else self.members.endpoints(self.endpoints)

    @property
    def metadata(self) -> Metadata:
        """The metadata that is sent with every call, unless the user has a password."""
        return (API_VERSION, ("token", self.token)) if self.token else (API_VERSION,)

    @classmethod
    def find(cls, options: ConnectionOptions, ask_password: Callable[[], str]) -> Self:
        """The target that the options specify, or else the profile, or else the member on this machine."""
        if "endpoints" in options.given and not (options.endpoints or options.discovery_srv):
            # A variable in the user's script is not set. Do not fall back to the member on this machine.
            raise SetupError("--endpoints is empty: no available endpoints", "endpoints")
        fill_in(options)
        secure = bool(options.cert or options.key or options.cacert or not options.insecure_transport)
        try:
            endpoints = [Endpoint.parse(text, secure) for text in options.endpoints or (DEFAULT_ENDPOINT,)]
        except ValueError as error:
            raise SetupError(str(error)) from None
        user, colon, password = options.user.partition(":")
        if options.password is not None:
            password = options.password
        elif user and not colon:
            password = options.password = ask_password()
        if any(endpoint.secure for endpoint in endpoints):
            _check_certificate_options(options)
        tls = TLSConfig(options.cert, options.key, options.cacert)
        verify = not options.insecure_skip_tls_verify
        return cls(tuple(endpoints), tls, verify, user, password, options.auth_jwt_token, _known_members(options))


def _known_members(options: ConnectionOptions) -> KnownMembers | None:
    """Return the member list for auto-sync, or None if auto-sync is off.

    The list is not saved for a member on this machine, because another cluster may later use the same port.
    """
    is_given = "endpoints" in options.given
    if options.auto_sync is False or (options.auto_sync is None and is_given):
        return None
    is_saved = options.endpoints and (is_given or profile_name(options))
    return KnownMembers(members_file(options.endpoints, options.cacert) if is_saved else None)


def _check_certificate_options(options: ConnectionOptions) -> None:
    """Reject certificate options that cannot work for any server."""
    if bool(options.cert) != bool(options.key):
        text = f"KeyFile and CertFile must both be present[key: {options.key}, cert: {options.cert}]"
        raise SetupError(text)
    for name in filter(None, (options.cacert, options.cert, options.key)):
        try:
            os.close(os.open(name, os.O_RDONLY))
        except OSError as error:
            raise SetupError(f"open {name}: {str(error.strerror).lower()}") from None


def profile_name(options: ConnectionOptions) -> str:
    """The name of the profile that :func:`fill_in` uses; empty for the local profile or no profile."""
    name = options.profile or (load_profiles().current if options.given.isdisjoint(_SERVER_OPTIONS) else "")
    return "" if name == LOCAL else name


def fill_in(options: ConnectionOptions) -> None:
    """Complete the connection options that the user has left open.

    Options override the profile that --profile names, or else the one selected by ``login`` or ``profile use``. The
    selected profile is ignored if options specify a server or certificates. For a member on this machine, use its
    certificates.
    """
    if options.is_complete:
        return
    options.is_complete = True
    if options.profile:
        _apply(load_profiles().get(options.profile), options)
    elif options.given.isdisjoint(_SERVER_OPTIONS):
        profiles = load_profiles()
        _apply(profiles.get(profiles.current), options)
    if lacks_certificates(options):
        use_own_certificates(options)


def overriding_variables() -> list[str]:
    """The environment variables that are set and specify a server or certificates."""
    names = (prefix + option.upper() for option in sorted(_SERVER_OPTIONS) for prefix in PREFIXES)
    return [name for name in names if os.environ.get(name)]


def lacks_certificates(options: ConnectionOptions) -> bool:
    """Whether the options specify neither certificates nor SRV discovery, so a local member's files may be used."""
    return not (options.cacert or options.cert or options.key or options.discovery_srv)


def _apply(profile: Profile, options: ConnectionOptions) -> None:
    given = options.given
    for name, value in asdict(profile).items():
        if value and name not in given and name not in ("password", "password_command", "auto_sync"):
            setattr(options, name, value)
    if options.auto_sync is None and not profile.auto_sync:
        options.auto_sync = False
    if "user" not in given and "password" not in given and profile.user:
        options.password = profile.password or ask_password_command(profile.password_command)


def use_own_certificates(options: ConnectionOptions) -> None:
    """Use the certificates of a member on this machine, if all endpoints are local and none is an ``http://`` URL."""
    texts = options.endpoints or (DEFAULT_ENDPOINT,)
    try:
        endpoints = [Endpoint.parse(text, secure=True) for text in texts]
    except ValueError:
        return  # The error is reported when the endpoint is used.
    if all(endpoint.host in LOOPBACK_HOSTS and endpoint.secure for endpoint in endpoints):
        # Some of the members may be down.
        found = next(filter(None, (certificates_for(server.port, server.host) for server in endpoints)), None)
        if found is None:  # A proxy may forward the port to a member on another address.
            found = next(filter(None, (certificates_for(server.port) for server in endpoints)), None)
            if found is not None and all(is_plain(server.port, server.host) for server in endpoints):
                return
        if found is not None:
            options.endpoints = texts
            options.cacert, options.cert, options.key = found


def own_certificates_now(
    options: ConnectionOptions, endpoints: Sequence[Endpoint]
) -> tuple[Sequence[Endpoint], TLSConfig] | None:
    """The certificates of a member on this machine that was still starting when the command began, if any.

    Args:
        endpoints: they are returned with the certificates, and use TLS unless they specify another scheme.
    """
    if lacks_certificates(options):
        use_own_certificates(options)
    if lacks_certificates(options):
        return None
    secured = [Endpoint.parse(endpoint.text, secure=True) for endpoint in endpoints]
    return secured, TLSConfig(options.cert, options.key, options.cacert)
