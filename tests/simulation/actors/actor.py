"""The base class of clients and administrators, each of which is a coroutine."""

from collections.abc import Coroutine
from typing import Any

from google.protobuf.message import Message
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from tests.simulation.actors.connection import Connection
from tests.simulation.checks.truth import Violation
from twistedkv.errors import Code, KVError, QuotaExceededError, RateLimitedError, RPCError
from twistedkv.pb.methods import Method


class Actor:
    """Calls :meth:`act` again and again, with a pause before each call, until the faults are over.

    Args:
        world: a :class:`~tests.simulation.world.World`.
        pause_s: the average pause.
    """

    def __init__(self, world: Any, pause_s: float) -> None:
        self.busy = False
        self.world = world
        self.random = world.random
        self._pause_s = pause_s
        self._connection: Connection | None = None

    def start(self) -> None:
        """Begin to act."""
        self.run(self._repeat())

    def run(self, coroutine: Coroutine[Any, Any, None]) -> Deferred[None]:
        """Run a coroutine beside the others. An exception ends the simulation."""
        return Deferred.fromCoroutine(coroutine).addErrback(self._crashed)

    async def act(self) -> None:
        """Do one thing. A KVError only ends this call."""
        raise NotImplementedError

    def sleep(self, seconds: float) -> Deferred[None]:
        """Let simulated time pass."""
        return deferLater(self.world.clock, seconds)

    async def ask(self, method: Method, request: Message, timeout_s: float) -> Any:
        """Make a call as root. It goes to the same member as the last one, unless that has failed.

        Raises:
            KVError: the call has failed, or its outcome is unknown.
            Violation: a limit has refused it. Root is exempt, and writes to no prefix whose quota is enforced.
        """
        connection = self.connect()
        try:
            return await connection.ask(method, request, timeout_s)
        except (QuotaExceededError, RateLimitedError) as error:
            raise Violation(f"{type(self).__name__} must get in, and is told: {error}") from error
        except KVError:
            self.disconnect()
            raise

    def connect(self) -> Connection:
        """The open connection, or a new one to any member that serves.

        Raises:
            RPCError: no member serves.
        """
        if self._connection is None or not self._connection.is_open:
            self._connection = Connection.as_root(self.any_machine())
        return self._connection

    def any_machine(self) -> Any:
        """A machine that serves.

        Raises:
            RPCError: there is none.
        """
        machine = self.pick()
        if machine is None:
            raise RPCError(Code.UNAVAILABLE, "no member serves")
        return machine

    def pick(self) -> Any:
        """The machine for a new connection; None if there is none."""
        return self.world.pick()

    def disconnect(self) -> None:
        """Use another member for the next call, or the same one by chance."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    async def _repeat(self) -> None:
        while True:
            await self.sleep(self.random.expovariate(1 / self._pause_s))
            if self.world.over:
                return
            self.busy = True
            try:
                await self.act()
            except KVError as error:
                self.world.note("error", 0, type(self).__name__, str(error))
            self.busy = False

    def _crashed(self, failure: Failure) -> None:
        is_violation = isinstance(failure.value, Violation)
        self.world.violate(failure.value if is_violation else Violation(failure.getTraceback()))
