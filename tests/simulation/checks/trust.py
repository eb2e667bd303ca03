"""With certificates, the members accept each other, their administrators and their clients.

That holds whatever else was revoked or replaced, and however wrong the clocks were.
"""

import ssl
from pathlib import Path
from typing import Any

from cryptography import x509

from tests.simulation.actors.connection import Connection
from tests.simulation.actors.residents import Resident
from tests.simulation.checks.truth import Violation
from tests.simulation.machines.clock import EPOCH_S
from tests.simulation.machines.machine import Machine
from tests.simulation.machines.tls import is_valid_at, shake_hands
from twistedkv.app.pki.cluster.records import INVITATIONS, id_of
from twistedkv.app.pki.files.directory import CertificateFiles
from twistedkv.errors import KVError
from twistedkv.pb.certificates_pb2 import Issued
from twistedkv.protocols.tls.contexts import TLSConfig


class KeptRecords:
    """No record of the register is deleted, because a run is too short for any certificate to expire."""

    def __init__(self) -> None:
        self._known: dict[object, dict[str, str]] = {}  # by process: the names in its records, by key

    def check(self, world: Any) -> None:
        """Compare the register of each member with what it had at the last call.

        Raises:
            Violation: a record is gone.
        """
        for machine in world.machines.values():
            if not machine.serves:
                continue
            records = machine.member.state.applier.registry.all_issued()
            names = {each.key: each.name for each in records if not _was_never_valid(each)}
            lost = sorted(name for key, name in self._known.get(machine.process, {}).items() if key not in names)
            if lost:
                raise Violation(f"{machine.name} has lost the records of {', '.join(lost)}")
            self._known[machine.process] = names


async def check_trust(world: Any) -> None:
    """Let each member, and the administrator on its machine, connect to the next member, and clients to all.

    Raises:
        Violation: a handshake fails, a CA has wrong dates, or a client's record is lost.
    """
    machines = world.cluster.belonging()
    for one, other in zip(machines, machines[1:] + machines[:1], strict=True):
        _check_peers(one, other)
        _check_authorities(one)
        await _check_administrator(one, other)
        for resident in world.cast.residents:
            await _check_resident(resident, one)


def _was_never_valid(issued: Issued) -> bool:
    """Whether this is an invitation from a member whose clock was behind. Invitations go by the clock alone."""
    return issued.use in INVITATIONS and issued.expires < EPOCH_S


def _check_peers(one: Machine, other: Machine) -> None:
    host = other.config.initial_advertise_peer_urls[0].host
    try:
        certificates = shake_hands(one.process.platform.client_tls, other.process.platform.server_tls, host)
    except ssl.SSLError as error:
        raise Violation(f"{one.name} cannot connect to the peer port of {other.name}: {error}") from error
    if not all(is_valid_at(each, one.wall_s()) for each in certificates):
        raise Violation(f"the peer certificate of {one.name} or of {other.name} has wrong dates")


def _check_authorities(machine: Machine) -> None:
    authority = machine.member.state.applier.registry.authority
    if not all(is_valid_at(each, machine.wall_s()) for each in authority.certificates):
        raise Violation(f"{machine.name} has a CA with wrong dates")
    if authority.is_forced:
        raise Violation("the replacement of the CA is forced, and nobody has asked for that")


async def _check_resident(resident: Resident, machine: Machine) -> None:
    if resident.tls is None:
        return
    certificate = x509.load_pem_x509_certificate(Path(resident.tls.cert_file).read_bytes())
    if machine.member.state.applier.registry.issued(id_of(certificate)) is None:
        raise Violation(f"{machine.name} has lost the record of the client {resident.name}")
    try:
        connection = await Connection.to_port(machine, resident.tls)
    except KVError as error:
        raise Violation(f"the client {resident.name} cannot connect to {machine.name}: {error}") from error
    connection.close()


async def _check_administrator(one: Machine, other: Machine) -> None:
    files = CertificateFiles.at(one.config.own_certificates_directory)
    tls = TLSConfig(str(files.client.certificate), str(files.client.key), str(files.ca.certificate))
    try:
        connection = await Connection.to_port(other, tls)
    except KVError as error:
        raise Violation(f"the administrator of {one.name} cannot connect to {other.name}: {error}") from error
    connection.close()
