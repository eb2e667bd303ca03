"""With certificates, the members accept each other and their administrators, whatever was revoked or replaced."""

from __future__ import annotations

import ssl
from typing import Any

from tests.simulation.actors.connection import Connection
from tests.simulation.checks.truth import Violation
from tests.simulation.machines.machine import Machine
from tests.simulation.machines.tls import is_valid_at, shake_hands
from twistedkv.app.pki.files.directory import Certificates
from twistedkv.errors import KVError
from twistedkv.protocols.tls.contexts import TLSConfig


async def check_trust(world: Any) -> None:
    """Let each member, and the administrator on its machine, connect to the next member.

    Raises:
        Violation: a handshake fails.
    """
    machines = world.cluster.belonging()
    for one, other in zip(machines, machines[1:] + machines[:1], strict=True):
        _check_peers(one, other)
        await _check_administrator(one, other)


def _check_peers(one: Machine, other: Machine) -> None:
    host = other.config.initial_advertise_peer_urls[0].host
    try:
        certificates = shake_hands(one.process.platform.client_tls, other.process.platform.server_tls, host)
    except ssl.SSLError as error:
        raise Violation(f"{one.name} cannot connect to the peer port of {other.name}: {error}") from error
    if not all(is_valid_at(each, one.wall_s()) for each in certificates):
        raise Violation(f"the peer certificate of {one.name} or of {other.name} has wrong dates")


async def _check_administrator(one: Machine, other: Machine) -> None:
    files = Certificates.at(one.config.own_certificates_directory)
    tls = TLSConfig(str(files.client.certificate), str(files.client.key), str(files.ca.certificate))
    try:
        connection = await Connection.to_port(other, tls)
    except KVError as error:
        raise Violation(f"the administrator of {one.name} cannot connect to {other.name}: {error}") from error
    connection.close()
