"""Turns the arguments of a client into a function that opens its channels."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final, NoReturn

from twistedkv.client.config.options import SetupError, from_environment
from twistedkv.client.config.target import ConnectionTarget, lacks_certificates, own_certificates_now
from twistedkv.client.transport.autosync import KnownMembers
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import Endpoint, split_endpoints
from twistedkv.protocols.tls.contexts import TLSConfig

_NOTHING_FOUND: Final = (
    "no server was specified: start a member on this machine, run `tkv login`, set TWISTEDKVCTL_ENDPOINTS, "
    "or give the client a URL"
)


def channel_opener(
    endpoints: Sequence[str | Iterable[str]],
    files: TLSConfig,
    user: str,
    password: str,
    timeout_s: float,
    tls: object,
    auto_sync: bool | None = None,
) -> partial[Channel]:
    """A function that takes a reactor. Without ``endpoints``, the other arguments count as options of ``tkv``."""
    context = None
    if tls is not None:
        from twistedkv.client.transport.openssl import TwistedContext  # slow to import

        if files != TLSConfig():
            raise ValueError("specify either tls or files, not both")
        context = TwistedContext(tls)
    opener = partial(Channel, timeout_s=timeout_s, context=context)
    if endpoints:
        secure = context is not None or files != TLSConfig()
        addresses = [Endpoint.parse(text, secure) for text in split_endpoints(endpoints)]
        members = KnownMembers() if auto_sync else None
        return partial(opener, addresses, tls=files, user=user, password=password, members=members)
    chosen = from_environment(
        cacert=files.trusted_ca_file, cert=files.cert_file, key=files.key_file, user=user, password=password
    )
    if chosen.discovery_srv:
        raise SetupError("only tkv finds servers by DISCOVERY_SRV; unset that variable, or give the client URLs")
    chosen.insecure_transport &= context is None
    if auto_sync is not None:
        chosen.auto_sync = auto_sync
    found = ConnectionTarget.find(chosen, _lacks_password)
    may_be_starting = context is None and lacks_certificates(chosen)
    return partial(
        opener,
        found.endpoints,
        tls=found.tls if context is None else files,
        verify=found.verify,
        user=found.user,
        password=found.password,
        token=found.token,
        members=found.members,
        find_certificates=partial(own_certificates_now, chosen) if may_be_starting else None,
        advice="" if chosen.endpoints else _NOTHING_FOUND,
    )


def describe(kind: str, endpoints: Iterable[Endpoint]) -> str:
    """The ``repr`` of a client."""
    return f"<{kind} of {', '.join(map(str, endpoints))}>"


def _lacks_password() -> NoReturn:
    raise SetupError("the user has no password; pass password=, set TWISTEDKVCTL_PASSWORD, or run `tkv login`")
