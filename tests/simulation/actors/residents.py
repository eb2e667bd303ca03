"""A client that logs in once, renews its certificate, and is never shut out."""

from pathlib import Path
from typing import Any

from tests.simulation.actors.actor import Actor
from tests.simulation.actors.certificates import PATIENCE_S, log_in
from tests.simulation.actors.connection import Connection
from twistedkv.pb.certificates_pb2 import RenewRequest
from twistedkv.pb.methods import RENEW
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.issued import PEM_KEY


class Resident(Actor):
    """:mod:`tests.simulation.checks.trust` checks that it keeps its record and its access.

    Attributes:
        tls: has its certificate; None until it has logged in.
    """

    def __init__(self, world: Any, name: str, pause_s: float) -> None:
        super().__init__(world, pause_s)
        self.name = name
        self.tls: TLSConfig | None = None

    async def act(self) -> None:
        if self.tls is None:
            self.tls = await log_in(self, self.name)
            return
        connection = await Connection.to_port(self.any_machine(), self.tls)
        try:
            response = await connection.ask(RENEW, RenewRequest(is_forced=self.random.random() < 0.5), PATIENCE_S)
        finally:
            connection.close()
        if response.certificate:
            file = Path(self.tls.cert_file)
            (key,) = PEM_KEY.findall(file.read_bytes())
            file.write_bytes(response.certificate + key)
            self.world.note("renewed", 0, self.name)
