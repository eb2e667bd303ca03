"""A program that has read its CA file once, before any replacement, as etcd's Go client does."""

import ssl
from typing import Any

from tests.simulation.actors.actor import Actor
from tests.simulation.actors.certificates import PATIENCE_S
from tests.simulation.actors.connection import Connection
from tests.simulation.checks.truth import Violation
from twistedkv.app.pki.files.crosssigning import LAST_CALL, MAX_CHAIN
from twistedkv.app.pki.files.directory import CertificateFiles, read_certificate, read_chain
from twistedkv.errors import KVError
from twistedkv.pb.certificates_pb2 import CLIENTS, ListRequest, RevokeRequest
from twistedkv.pb.methods import LIST_CERTIFICATES, REVOKE
from twistedkv.protocols.tls.contexts import TLSConfig


class OldProgram(Actor):
    """Verifies each member that serves, however often the CA was replaced and whenever that member has started."""

    def __init__(self, world: Any) -> None:
        super().__init__(world, pause_s=0.5)
        self._first = CertificateFiles.at(world.directory / "authority").ca
        self._end_s = (read_certificate(self._first).not_valid_after_utc - LAST_CALL).timestamp()
        self._is_over = False  # nothing is promised for the first CA any more

    async def act(self) -> None:
        machine = self.any_machine()
        files = CertificateFiles.at(machine.config.own_certificates_directory)
        chain = read_chain(files.server)
        if len(chain) == MAX_CHAIN or any(each.wall_s() >= self._end_s for each in self.world.machines.values()):
            self._is_over = True
        if self._is_over:
            return
        # The program's own certificate is always current. The member's will do for that.
        tls = TLSConfig(str(files.client.certificate), str(files.client.key), str(self._first.certificate))
        try:
            connection = await Connection.to_port(machine, tls)
        except KVError as error:
            if isinstance(error.__cause__, ssl.SSLCertVerificationError):
                raise Violation(f"a program with the first CA cannot verify {machine.name}: {error}") from error
            raise
        connection.close()
        if chain:
            self.world.note("cross-signed", machine.member_id, len(chain))


class Finisher(Actor):
    """An administrator who revokes the guests that a new CA waits for. Otherwise few replacements would ever end."""

    def __init__(self, world: Any) -> None:
        super().__init__(world, pause_s=1.0)

    async def act(self) -> None:
        status = await self.ask(LIST_CERTIFICATES, ListRequest(), PATIENCE_S)
        if status.authority.stage != CLIENTS:
            return
        names = {each.split()[0] for each in status.waiting_for if each.startswith("guest")}
        for name in sorted(names):
            await self.ask(REVOKE, RevokeRequest(name=name), PATIENCE_S)
