"""The client that programs use."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime, timedelta
from itertools import count
from typing import Any, TypeVar, cast, overload

from twistedkv.client.asyncioreactor import ChannelPerLoop
from twistedkv.client.awaitable import AwaitableDeferred, returns_deferred
from twistedkv.client.concurrency.decoded import DecodedMirror
from twistedkv.client.concurrency.election import Election
from twistedkv.client.concurrency.leading import Leading
from twistedkv.client.concurrency.lease import Lease
from twistedkv.client.concurrency.lock import LeasedLock, Lock
from twistedkv.client.concurrency.mirror import Mirror
from twistedkv.client.concurrency.registration import Checks, Registration
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.kv.changes import Change, Changes
from twistedkv.client.kv.expiring import checked_ttl, delete_with_lease, put_expiring
from twistedkv.client.kv.instances import Instance
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.kv.statuses import passing, read_statuses
from twistedkv.client.kv.times import revision_at, times_of
from twistedkv.client.kv.txn import GrantedLease, Outcome, granted_id, put_request
from twistedkv.client.kv.values import decoded, on_json, replace_value, to_json
from twistedkv.client.kv.watcher import Watcher
from twistedkv.client.opening import channel_opener, describe
from twistedkv.client.transport.channel import TIMEOUT_S, Channel
from twistedkv.client.transport.endpoints import Endpoint, FileName, file_names
from twistedkv.pb.keys import as_bytes, prefix_range
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.methods import DELETE_RANGE, PUT, RANGE, TXN, Method, Q, R
from twistedkv.pb.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TxnRequest,
    WatchCreateRequest,
)
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.reactor import Reactor
from twistedkv.waiting.durations import in_seconds, in_whole_seconds

T = TypeVar("T")


class Pairs(list[KeyValue]):
    """Keys with their values, in the order of the keys.

    Attributes:
        revision: of the cluster when they were read; a watch from ``revision + 1`` misses nothing.
        more: whether a limit has left out keys.
    """

    def __init__(self, response: RangeResponse) -> None:
        super().__init__(response.kvs)
        self.revision: int = response.header.revision
        self.more: bool = response.more

    def __repr__(self) -> str:
        pairs = {pair.key: pair.value for pair in self}
        return f"<pairs at revision {self.revision}: {pairs}{' and more' if self.more else ''}>"


class Client:
    """A connection to a cluster of twistedkv or etcd: ``async with Client("https://10.0.0.1:2379") as kv``.

    Keys and values are bytes; strings are encoded as UTF-8. Every method that talks to a server returns a Deferred that
    asyncio can await as well, starts at once, and fails with a :class:`~twistedkv.errors.KVError`. A read is repeated
    on another server if one fails. A write is not, if it may have been carried out already. Durations are seconds or a
    ``timedelta``.

    Args:
        endpoints: URLs of the cluster's servers, also as a list or with commas; the next one is used when one fails.
            Without any, the client finds its servers as ``tkv`` does: by variables, the profile, or on this machine.
        ca_file: certificates of authorities to trust, instead of the system's.
        cert_file, key_file: the client's certificate.
        user, password: for a cluster with authentication.
        timeout_s: for each call, with all its attempts.
        tls: Twisted's TLS options instead of the files. Of ``CertificateOptions``, only the certificates, the key and
            the trust root are used. The result of ``optionsForClientTLS`` is used as it is, so it has to have the host
            name of all servers.
        reactor: by default each call uses the asyncio loop that makes it, or else the installed reactor.
    """

    def __init__(
        self,
        *endpoints: str | Iterable[str],
        ca_file: FileName = "",
        cert_file: FileName = "",
        key_file: FileName = "",
        user: str = "",
        password: str = "",
        timeout_s: float | timedelta = TIMEOUT_S,
        tls: object = None,
        reactor: object = None,
    ) -> None:
        cert_file, key_file, ca_file = file_names(cert_file, key_file, ca_file)
        files = TLSConfig(cert_file, key_file, ca_file)
        open_channel = channel_opener(endpoints, files, user, password, in_seconds(timeout_s), tls)
        self._endpoints: Sequence[Endpoint] = open_channel.args[0]
        if reactor is None:
            self.channel = cast(Channel, ChannelPerLoop(open_channel))
        else:  # type checkers take ``twisted.internet.reactor`` for a module
            self.channel = open_channel(cast(Reactor, reactor))

    @classmethod
    def over(cls, channel: Channel) -> Client:
        """A client that uses an existing channel, and closes it in the end."""
        client = cls.__new__(cls)
        client.channel, client._endpoints = channel, channel.endpoints
        return client

    def __repr__(self) -> str:
        return describe("Client", self._endpoints)

    # --- keys --------------------------------------------------------------------------------------------------------

    @returns_deferred
    async def get(self, key: str | bytes, revision: int = 0) -> KeyValue | None:
        """A key's value, with its revisions; None if it does not exist.

        Args:
            revision: read the value at this revision; 0: the current one.
        """
        response = await self.channel.unary(RANGE, RangeRequest(key=as_bytes(key), revision=revision))
        return response.kvs[0] if response.kvs else None

    @overload
    def get_text(self, key: str | bytes) -> AwaitableDeferred[str | None]: ...
    @overload
    def get_text(self, key: str | bytes, default: T) -> AwaitableDeferred[str | T]: ...
    @returns_deferred
    async def get_text(self, key: str | bytes, default: object = None) -> Any:
        """A key's value as a string, or ``default`` if it does not exist. Raises a ValueError if it is not UTF-8."""
        pair = await self.get(key)
        return default if pair is None else decoded(key, pair.value, bytes.decode)

    @returns_deferred
    async def get_json(self, key: str | bytes, default: object = None) -> Any:
        """What a key's JSON means, or ``default`` if it does not exist. Raises a ValueError if it is not JSON."""
        pair = await self.get(key)
        return default if pair is None else decoded(key, pair.value, json.loads)

    @returns_deferred
    async def get_prefix(
        self, prefix: str | bytes, revision: int = 0, *, limit: int = 0, keys_only: bool = False
    ) -> Pairs:
        """The keys that start with ``prefix``: all, or the first ``limit``. With ``keys_only``, values are empty."""
        if limit < 0:
            raise ValueError("limit must not be negative")
        start, end = prefix_range(prefix)
        request = RangeRequest(key=start, range_end=end, revision=revision, limit=limit, keys_only=keys_only)
        return Pairs(await self.channel.unary(RANGE, request))

    @returns_deferred
    async def count(self, prefix: str | bytes = "", revision: int = 0) -> int:
        """The number of keys that start with ``prefix``."""
        start, end = prefix_range(prefix)
        request = RangeRequest(key=start, range_end=end, revision=revision, count_only=True)
        return (await self.channel.unary(RANGE, request)).count

    def scan(self, prefix: str | bytes = "", revision: int = 0, *, keys_only: bool = False) -> RangeReader:
        """Like :meth:`get_prefix`, for any number of keys: they are read while the program iterates over them."""
        return RangeReader(self.channel, as_bytes(prefix), revision, keys_only=keys_only)

    @returns_deferred
    async def put(
        self,
        key: str | bytes,
        value: str | bytes,
        lease: GrantedLease | None = None,
        *,
        ttl_s: int | timedelta | None = None,
    ) -> int:
        """Set a key, and return the revision of this change.

        Args:
            lease: the key is deleted when this lease ends.
            ttl_s: the key is deleted after this time instead, unless it is put again.
        """
        request = put_request(key, value, lease)
        putting = self.channel.unary(PUT, request) if ttl_s is None else put_expiring(self.channel, request, ttl_s)
        return (await putting).header.revision

    @returns_deferred
    async def put_json(
        self,
        key: str | bytes,
        value: object,
        lease: GrantedLease | None = None,
        *,
        ttl_s: int | timedelta | None = None,
    ) -> int:
        """Like :meth:`put`, with the value as JSON."""
        return await self.put(key, to_json(value), lease, ttl_s=ttl_s)

    @returns_deferred
    async def update(
        self, key: str | bytes, function: Callable[[bytes | None], str | bytes], *, ttl_s: int | timedelta | None = None
    ) -> bytes:
        """Set a key to what ``function`` makes of its value, or of None, and return that.

        The function is called again if another client changes the key meanwhile.

        Args:
            ttl_s: the key is deleted after this time from now, even if its value stays. None: it keeps its lease.

        Raises:
            ContentionError: that has happened a hundred times. Nothing was written.
            KVError: as for :meth:`put`; after UNAVAILABLE or DEADLINE_EXCEEDED, the value may have been written.
        """
        ttl_s = None if ttl_s is None else checked_ttl(ttl_s)
        attempts = count(1)
        while True:
            found = await self.get(key)
            value = as_bytes(function(None if found is None else found.value))
            if await replace_value(self.channel, as_bytes(key), found, value, ttl_s, next(attempts)):
                return value

    @returns_deferred
    async def update_json(
        self,
        key: str | bytes,
        function: Callable[[Any], Any],
        default: object = None,
        *,
        ttl_s: int | timedelta | None = None,
    ) -> Any:
        """Like :meth:`update`, for JSON. If the key does not exist, ``function`` gets ``default``."""
        return json.loads(await self.update(key, on_json(key, function, default), ttl_s=ttl_s))

    @returns_deferred
    async def delete(self, key: str | bytes) -> bool:
        """Delete a key. Returns whether it existed."""
        return await delete_with_lease(self.channel, as_bytes(key))

    @returns_deferred
    async def delete_prefix(self, prefix: str | bytes) -> int:
        """Delete all keys that start with ``prefix``, and return their number."""
        start, end = prefix_range(prefix)
        response = await self.channel.unary(DELETE_RANGE, DeleteRangeRequest(key=start, range_end=end))
        return response.deleted

    @returns_deferred
    async def txn(
        self, when: Iterable[Compare] = (), then: Sequence[RequestOp] = (), otherwise: Sequence[RequestOp] = ()
    ) -> Outcome:
        """Check conditions and change keys in one step; :class:`~twistedkv.client.kv.txn.Key` makes both.

        Args:
            when: if all of them hold, ``then`` is carried out, and ``otherwise`` if not.
        """
        request = TxnRequest(compare=when, success=then, failure=otherwise)
        return Outcome(await self.channel.unary(TXN, request))

    def watch(
        self, key: str | bytes = "", *, prefix: str | bytes = "", revision: int = 0, previous: bool = False
    ) -> Changes:
        """Changes of a key, or of all keys with a prefix.

        Args:
            revision: begin with the changes of this revision; 0: with the next one.
            previous: also give the value before each change.
        """
        start, end = (as_bytes(key), b"") if key else prefix_range(prefix)
        request = WatchCreateRequest(key=start, range_end=end, start_revision=revision, prev_kv=previous)
        return Changes(Watcher(self.channel, request))

    # --- history -----------------------------------------------------------------------------------------------------

    @returns_deferred
    async def times(self, revisions: Iterable[int]) -> dict[int, datetime]:
        """When revisions were reached, to the second. Those whose time is unknown are left out.

        Raises:
            NoTimesError: the server does not record times; etcd does not.
        """
        return await times_of(self.channel, revisions)

    @returns_deferred
    async def revision_at(self, moment: datetime) -> int:
        """The last revision at a moment, to the second, for example to read an old value with :meth:`get`.

        Args:
            moment: without a time zone, it is in local time.

        Raises:
            TooEarlyError: the server's history does not go back that far.
            NoTimesError: the server does not record times; etcd does not.
        """
        return await revision_at(self.channel, moment)

    # --- coordination ------------------------------------------------------------------------------------------------

    def lease(self, ttl_s: int | timedelta) -> Lease:
        """A lease that keeps itself alive, from ``async with`` or :meth:`Lease.grant` on."""
        return Lease(self.channel, in_whole_seconds(ttl_s))

    def lock(
        self,
        name: str | bytes,
        lease: GrantedLease | None = None,
        *,
        ttl_s: int | timedelta = 10,
        timeout_s: float | timedelta | None = None,
    ) -> Lock:
        """A lock that is lost when ``lease`` ends. Without one, it has a lease of its own while it is held.

        Args:
            ttl_s: of its own lease: how long the lock remains if this program crashes.
            timeout_s: how long to wait for the lock before a TimeoutError; None: for ever.
        """
        timeout_s = None if timeout_s is None else in_seconds(timeout_s)
        if timeout_s is not None and timeout_s <= 0:
            raise ValueError("timeout_s must be above 0, because even a free lock takes a request")
        if lease is None:
            return LeasedLock(self.channel, as_bytes(name), checked_ttl(ttl_s), timeout_s)
        return Lock(self.channel, as_bytes(name), granted_id(lease), lease, timeout_s)

    def election(self, name: str | bytes, lease: GrantedLease | None = None) -> Election:
        """An election. Without a lease, one can only observe it."""
        return Election(self.channel, as_bytes(name), granted_id(lease))

    # --- recipes that survive outages --------------------------------------------------------------------------------

    def leading(self, election: str | bytes, value: str | bytes = "", ttl_s: int | timedelta = 10) -> Leading:
        """Elect one leader among the programs that call this: ``async with kv.leading("scheduler") as leading``.

        Args:
            value: shown to other clients, for example our address.
            ttl_s: how long nobody leads if this program crashes.
        """
        return Leading(self.channel, as_bytes(election), as_bytes(value), in_whole_seconds(ttl_s))

    def mirror(self, prefix: str | bytes, on_change: Callable[[Change], object] | None = None) -> Mirror:
        """A mapping of all keys with a prefix that is always up to date: ``async with kv.mirror("config/") as config``.

        Args:
            on_change: called for each change after the mapping has it. It may be an ``async`` function.
        """
        return Mirror(self.channel, as_bytes(prefix), on_change)

    def mirror_text(
        self, prefix: str | bytes, on_change: Callable[[str, str | None], object] | None = None
    ) -> DecodedMirror[str]:
        """Like :meth:`mirror`, with strings, and with keys that lack the prefix.

        Args:
            on_change: gets such a key and its new value, or None if it has none any more.
        """
        return DecodedMirror(self.mirror, prefix, bytes.decode, on_change)

    def mirror_json(
        self, prefix: str | bytes, on_change: Callable[[str, Any], object] | None = None
    ) -> DecodedMirror[Any]:
        """Like :meth:`mirror_text`, for values that are JSON."""
        return DecodedMirror(self.mirror, prefix, json.loads, on_change)

    def register(
        self,
        key: str | bytes | Instance,
        value: str | bytes = "",
        ttl_s: int | timedelta = 10,
        *,
        check: Checks = None,
    ) -> Registration:
        """Keep a key as long as the program runs: ``async with kv.register(Instance("web", "10.0.0.5:8080"))``.

        Args:
            key: an instance of a service, or any key with its ``value``.
            ttl_s: how long the key remains if this program crashes.
            check: the key exists only while this :class:`Check`, or one with this target, passes. May be a list.
        """
        if isinstance(key, Instance) and value:
            raise TypeError("an instance has no value; pass its TTL as ttl_s")
        key = key if isinstance(key, Instance) else as_bytes(key)
        return Registration(self.channel, key, as_bytes(value), in_whole_seconds(ttl_s), check)

    @returns_deferred
    async def services(self, name: str = "", tag: str = "") -> list[Instance]:
        """The instances of a service, or of all services, optionally only those with a tag."""
        return passing(await read_statuses(self.channel, name, tag))

    def catalog(self, name: str = "") -> Catalog:
        """The instances of a service, or of all, always up to date: ``async with kv.catalog("web") as catalog``."""
        return Catalog(self.channel, name)

    # --- other calls -------------------------------------------------------------------------------------------------

    @returns_deferred
    async def call(self, method: Method[Q, R], request: Q) -> R:
        """Call any unary method of etcd's API, as listed in :mod:`twistedkv.client.methods`."""
        return await self.channel.unary(method, request)

    @returns_deferred
    async def close(self) -> None:
        """Close the connections of this event loop. Calls in progress fail."""
        await self.channel.close()

    @returns_deferred
    async def __aenter__(self) -> Client:
        return self

    @returns_deferred
    async def __aexit__(self, *exception: object) -> None:
        await self.close()
