"""Carries out a plan."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from dataclasses import dataclass, field
from hashlib import blake2b

from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import Code, LeaseNotFoundError, RPCError
from twistedkv.keyspace.plans.plan import Plan
from twistedkv.pb import rpc_pb2 as pb


class StoppedError(RPCError):
    """Something has changed since the plan was made. The earlier transactions remain."""

    def __init__(self, done: int, count: int, reason: str) -> None:
        changed = f"only {done:,} of {count:,} keys were changed" if done else "nothing was changed"
        super().__init__(Code.ABORTED, f"{changed}: {reason} in the meantime")


@dataclass(eq=False, slots=True)
class Receipt:
    """What a plan has done so far. It has no values, because the history has them.

    Attributes:
        revision: at which all these keys were as before the plan.
        last_revision: of the last transaction.
        written: the :func:`digest` of each key's new value; None if the key was deleted.
        partners: see :class:`Plan`.
    """

    revision: int
    partners: dict[bytes, bytes]
    last_revision: int = 0
    written: dict[bytes, bytes | None] = field(default_factory=dict)


def digest(value: bytes) -> bytes:
    """Stands for a value in a receipt."""
    return blake2b(value, digest_size=12).digest()


class Application:
    """Applies a plan once.

    Attributes:
        done: the number of keys that were changed.
    """

    def __init__(self, channel: Channel, plan: Plan) -> None:
        self._channel = channel
        self._plan = plan
        self.done = 0
        self.receipt = Receipt(plan.revision, plan.partners)

    async def transactions(self) -> AsyncGenerator[None, None]:
        """Change the keys, and yield after each transaction. The caller may stop there.

        Raises:
            StoppedError: a key or a lease has changed.
        """
        plan = self._plan
        if plan.parts:  # reconnects if the connection was lost during the preview; a change must not be repeated
            first = plan.units.request(range(1)).compare[0]
            await self._channel.unary(methods.RANGE, pb.RangeRequest(key=first.key, count_only=True))
        for part in plan.parts:
            request = plan.units.request(part)
            try:
                response = await self._channel.unary(methods.TXN, request)
            except LeaseNotFoundError:
                raise StoppedError(self.done, plan.count, "a lease has ended") from None
            if not response.succeeded:
                raise StoppedError(self.done, plan.count, "somebody else has changed one of the keys")
            self._record(part, request, response.header.revision)
            yield

    def _record(self, part: range, request: pb.TxnRequest, revision: int) -> None:
        written = self.receipt.written
        for operation in request.success:
            if operation.HasField("request_put"):
                written[operation.request_put.key] = digest(operation.request_put.value)
            elif not operation.request_delete_range.range_end:
                written[operation.request_delete_range.key] = None
        written.update(dict.fromkeys(self._plan.units.runs(part)))
        self.done = len(written)
        self.receipt.last_revision = revision
