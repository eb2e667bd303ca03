"""A member that has confirmed a revocation refuses the keys, and has closed their connections."""

from typing import Any

from tests.simulation.checks.truth import Violation
from twistedkv.app.pki.cluster.rotation import name_of
from twistedkv.pb.certificates_pb2 import Confirmation, RegisterResponse
from twistedkv.protocols.sockets.transport import WRITABLE
from twistedkv.protocols.tls.issued import key_id_in
from twistedkv.protocols.tls.layer import TLSTransport


def check_confirmed(world: Any, response: RegisterResponse) -> None:
    """Look at the ports of the members that have confirmed, also if they were restarted since.

    Raises:
        Violation: one of them accepts a revoked key, or still has a connection with it.
    """
    keys = {each.key for each in response.issued}
    confirmed = {each.member for each in response.confirmations if each.outcome == Confirmation.CONFIRMED}
    for machine in world.machines.values():
        if not machine.serves:
            continue
        me = machine.member.cluster.membership.members.get(machine.member_id)
        if me is None or name_of(me) not in confirmed:
            continue
        ports = machine.process.service.getServiceNamed("client-ports").ports
        connections = [each for each in ports._ports["clients"]._open if isinstance(each, TLSTransport)]
        connected = {key_id_in(each.certificate) for each in connections if each._state in WRITABLE}
        if not keys <= ports._tls._revoked or keys & connected:
            raise Violation(f"{machine.name} has confirmed a revocation that it does not enforce")
