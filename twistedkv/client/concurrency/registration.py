"""A key that exists as long as its program."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from twistedkv.client.awaitable import returns_deferred, runs_in_task
from twistedkv.client.concurrency.checks import Check, Health
from twistedkv.client.concurrency.contender import until_deleted
from twistedkv.client.concurrency.task import LeasedTask
from twistedkv.client.kv.txn import put_request
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import LASTING
from twistedkv.errors import KVError, LeaseNotFoundError
from twistedkv.pb.keys import as_bytes
from twistedkv.pb.methods import LEASE_REVOKE, PUT, TXN
from twistedkv.pb.rpc_pb2 import Compare, LeaseRevokeRequest, RequestOp, TxnRequest
from twistedkv.waiting.deferreds import first_of

_RETRY_S: Final = 0.5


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
        self._holders: set[int] = set()  # the leases that may have the key, even if this client has given them up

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
        self._is_withdrawn = True
        await self.check_permission()
        self._succeeded()
        await health.until_passing()
        while True:
            self._is_withdrawn = False
            # The check goes on during an outage, so that a program that has failed meanwhile does not come back.
            await first_of(Deferred.fromCoroutine(health.until_failing()), Deferred.fromCoroutine(super()._persist()))
            self._is_withdrawn = True
            await first_of(Deferred.fromCoroutine(self._withdraw()), Deferred.fromCoroutine(health.until_passing()))

    async def _withdraw(self) -> None:
        """Delete the key, and then wait. A cluster that returns from an outage gives each lease its whole TTL again."""
        self._lease.revoke().addErrback(lambda _: None)  # also ends its renewal
        while self._holders:
            try:
                await self._revoke_holders()
            except KVError:
                await deferLater(self._channel.reactor, _RETRY_S)
        await Deferred()

    async def _clean_up(self) -> None:
        if self._lease.is_alive:
            self._holders.discard(self._lease.id)
        await super()._clean_up()
        await self._revoke_holders()

    async def _revoke_holders(self) -> None:
        for holder in sorted(self._holders):
            with suppress(LeaseNotFoundError):
                await self._channel.unary(LEASE_REVOKE, LeaseRevokeRequest(ID=holder))
            self._holders.discard(holder)

    async def _attempt(self) -> None:
        lease = await self._renew_lease()
        self._holders.add(lease.id)
        try:
            response = await self._channel.unary(PUT, put_request(self._key, self._value, lease))
        except KVError as error:
            if error.code in LASTING:  # it has certainly not got the key
                self._holders.discard(lease.id)
            raise
        self._holders = {lease.id}
        self._is_put = True
        try:
            self._succeeded()
            deleted = until_deleted(self._channel, self._key, response.header.revision)
            await first_of(lease.when_lost(), Deferred.fromCoroutine(deleted))
        finally:
            self._is_put = False
