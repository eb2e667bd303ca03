"""A key that exists as long as its program."""

from __future__ import annotations

from contextlib import suppress

from twisted.internet.defer import Deferred

from twistedkv.client.awaitable import returns_deferred, runs_in_task
from twistedkv.client.concurrency.checks import Check, Health
from twistedkv.client.concurrency.contender import until_deleted
from twistedkv.client.concurrency.task import LeasedTask, first_of
from twistedkv.client.kv.txn import put_request
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import KVError, LeaseNotFoundError
from twistedkv.pb.keys import as_bytes
from twistedkv.pb.methods import PUT, TXN
from twistedkv.pb.rpc_pb2 import Compare, RequestOp, TxnRequest


class Registration(LeasedTask):
    """Keeps a key in the cluster until the end of the block, and creates it again if it is gone after an outage.

    If another program sets the same key, it keeps that program's value until that is gone.

    Args:
        ttl_s: how long the key remains if this program crashes.
        check: the key exists only while this passes. The block then begins without waiting for the key, because the
            program may only pass the check inside the block.
    """

    def __init__(self, channel: Channel, key: bytes, value: bytes, ttl_s: int, check: Check | None = None) -> None:
        super().__init__(channel, f"register {key.decode(errors='replace')!r}", ttl_s)
        self._key = key
        self._value = value
        self._check = check
        self._is_withdrawn = check is not None  # until the check passes
        self._is_put = False

    @property
    def is_registered(self) -> bool:
        """Whether the key exists, as far as this client knows."""
        return self._is_put and self._lease.is_alive

    async def check_permission(self) -> None:
        """Raise the error that would end the registration at its start, but change nothing. An outage is no error."""
        never = Compare(key=self._key, target=Compare.VERSION, result=Compare.LESS, version=0)
        request = TxnRequest(compare=[never], success=[RequestOp(request_put=put_request(self._key, b"", None))])
        try:
            await self._channel.unary(TXN, request)
        except KVError as error:
            if self._ends_with(error):
                raise

    @returns_deferred
    async def update(self, value: str | bytes) -> None:
        """Change the value. During an outage this fails, but the key is created again with the new value."""
        self._value = as_bytes(value)
        if self._is_withdrawn:
            return
        if not self._lease.id:  # a new one has been requested, and the key will be created with it
            raise LeaseNotFoundError
        await self._channel.unary(PUT, put_request(self._key, self._value, self._lease))

    async def _persist(self) -> None:
        if self._check is None:
            return await super()._persist()
        health = Health(self._check, self._channel.reactor, repr(self._key.decode(errors="replace")), runs_in_task())
        await self.check_permission()
        self._succeeded()
        while True:
            await health.until_passing()
            self._is_withdrawn = False
            # The check goes on during an outage, so that a program that has failed meanwhile does not come back.
            await first_of(Deferred.fromCoroutine(health.until_failing()), Deferred.fromCoroutine(super()._persist()))
            self._is_withdrawn = True
            with suppress(KVError):  # the lease expires then
                await self._lease.revoke()

    async def _attempt(self) -> None:
        lease = await self._renew_lease()
        response = await self._channel.unary(PUT, put_request(self._key, self._value, lease))
        self._is_put = True
        try:
            self._succeeded()
            deleted = until_deleted(self._channel, self._key, response.header.revision)
            await first_of(lease.when_lost(), Deferred.fromCoroutine(deleted))
        finally:
            self._is_put = False
