"""The asynchronous :class:`Client`, for programs on asyncio or Twisted."""

import json
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime, timedelta
from functools import partial
from itertools import count
from typing import Any, cast, overload

from google.protobuf.message import Message
from twisted.internet.defer import Deferred

from twistedkv.client.asyncioreactor import ChannelPerLoop, forward_log_events
from twistedkv.client.awaitable import AwaitableDeferred, returns_deferred
from twistedkv.client.concurrency.decoded import DecodedMirror
from twistedkv.client.concurrency.election import Election
from twistedkv.client.concurrency.leading import Leading
from twistedkv.client.concurrency.lease import Lease
from twistedkv.client.concurrency.lock import Lock
from twistedkv.client.concurrency.mirror import Mirror
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.registration import Checks, Registration
from twistedkv.client.discovery.statuses import passing, read_statuses
from twistedkv.client.kv.changes import Change, Changes
from twistedkv.client.kv.expiring import checked_ttl, delete_with_lease, put_expiring
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.kv.times import revision_at, times_of
from twistedkv.client.kv.txn import GrantedLease, Outcome, put_request
from twistedkv.client.kv.values import decoded, on_json, replace_value, to_json
from twistedkv.client.kv.watcher import Watcher
from twistedkv.client.opening import ChannelOpener, describe
from twistedkv.client.settings.mirror import SettingsMirror
from twistedkv.client.transport.channel import TIMEOUT_S, Channel
from twistedkv.client.transport.endpoints import FileName, file_names
from twistedkv.pb.keys import as_bytes, prefix_range
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.methods import DELETE_RANGE, PUT, RANGE, TXN, Method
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
from twistedkv.scheduling.deferreds import shielded
from twistedkv.scheduling.durations import in_seconds, in_whole_seconds
from twistedkv.scheduling.reactor import Reactor


class Pairs(list[KeyValue]):
    """A list of keys with their values, sorted by key.

    Attributes:
        revision: the cluster's revision when the keys were read. A watch from ``revision + 1`` misses no later change.
        more: whether ``limit`` has truncated the result.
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

    Keys and values are bytes; strings are encoded as UTF-8. Durations are seconds or a ``timedelta``; a TTL is rounded
    up to whole seconds. In a program without an event loop, use :class:`BlockingClient`.

    Every ``async`` method starts its request immediately, even if nothing awaits the result, so concurrent writes can
    be applied in any order. The method returns an :class:`AwaitableDeferred`, and fails with a :class:`KVError`. If a
    server fails, a read is retried on the next server. A write is not retried if it may have been applied already.

    If a call times out and the server has sent nothing else for 1.5 seconds, the client drops that connection, and its
    watches and leases resume on a new one. The client opens connections in each event loop that uses it, and closes
    them when ``asyncio.run`` returns.

    Without ``endpoints``, the client finds its servers and credentials as ``tkv`` does. It reads the environment
    variables ``TWISTEDKVCTL_ENDPOINTS``, ``_CACERT``, ``_CERT``, ``_KEY``, ``_USER``, ``_PASSWORD``,
    ``_AUTH_JWT_TOKEN``, ``_INSECURE_TRANSPORT``, ``_INSECURE_SKIP_TLS_VERIFY``, ``_AUTO_SYNC`` and ``_PROFILE``, or the
    same with ``ETCDCTL``. Arguments override them. It uses the profile that ``_PROFILE`` names, or else the one that
    ``tkv login`` has selected, unless servers or certificates are specified. The default server is ``127.0.0.1:2379``.
    The client never prompts for a password, and does not support ``_DISCOVERY_SRV``.

    Args:
        endpoints: URLs of the cluster's servers, also as a list or comma-separated. The next one is used when one
            fails. With URLs, the client reads neither environment variables nor profiles.
        ca_file: the CA certificates to trust, instead of the system's.
        cert_file, key_file: the client's certificate and private key. If they are from ``tkv login``, the client renews
            them while it runs, provided that it may write to their directory. A file that is a mount point is
            overwritten in place.
        user, password: the credentials for a cluster with authentication. The client logs in again when its token
            expires.
        timeout_s: the timeout for each call, including retries.
        tls: Twisted's TLS options instead of the files. Of ``CertificateOptions``, only the certificates, the key and
            the trust root are used. The result of ``optionsForClientTLS`` is used as it is, so its host name must be
            valid for all servers.
        reactor: the Twisted reactor. By default, each call uses the running asyncio loop, or else the installed
            reactor.
        auto_sync: whether to get the member list every ten seconds, and to fail over to the other members. By default,
            the client does so with a profile or the default server, but not with given URLs, which may be a proxy's.

    Raises:
        SetupError: the environment variables or the profile are invalid.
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
        auto_sync: bool | None = None,
    ) -> None:
        cert_file, key_file, ca_file = file_names(cert_file, key_file, ca_file)
        files = TLSConfig(cert_file, key_file, ca_file)
        open_channel = ChannelOpener(endpoints, files, user, password, in_seconds(timeout_s), tls, auto_sync)
        self._servers: ChannelOpener | Channel = open_channel
        forward_log_events()
        if reactor is None:
            self.channel = cast(Channel, ChannelPerLoop(open_channel))
        else:  # The cast is needed because type checkers take ``twisted.internet.reactor`` for a module.
            self.channel = open_channel(cast(Reactor, reactor))

    @classmethod
    def over(cls, channel: Channel) -> Client:
        """Return a client that uses an existing channel. Closing the client closes the channel."""
        client = cls.__new__(cls)
        client.channel = client._servers = channel
        return client

    def __repr__(self) -> str:
        return describe("Client", self._servers.endpoints)

    # --- keys --------------------------------------------------------------------------------------------------------

    @returns_deferred
    async def get(self, key: str | bytes, revision: int = 0) -> KeyValue | None:
        """Return a key with its value and its revisions, or None if the key does not exist.

        Args:
            revision: read the key as it was at this revision; 0 means now.

        Raises:
            CompactedError: the revision is no longer in the history.
        """
        response = await self.channel.unary(RANGE, RangeRequest(key=as_bytes(key), revision=revision))
        return response.kvs[0] if response.kvs else None

    @overload
    def get_text(self, key: str | bytes) -> AwaitableDeferred[str | None]: ...
    @overload
    def get_text[T](self, key: str | bytes, default: T) -> AwaitableDeferred[str | T]: ...
    @returns_deferred
    async def get_text(self, key: str | bytes, default: object = None) -> Any:
        """Return a key's value as a string, or ``default`` if the key does not exist.

        Raises:
            ValueError: the value is not UTF-8.
        """
        pair = await self.get(key)
        return default if pair is None else decoded(key, pair.value, bytes.decode)

    @returns_deferred
    async def get_json(self, key: str | bytes, default: object = None) -> Any:
        """Return a key's value decoded from JSON, or ``default`` if the key does not exist.

        Raises:
            ValueError: the value is not JSON.
        """
        pair = await self.get(key)
        return default if pair is None else decoded(key, pair.value, json.loads)

    @returns_deferred
    async def get_prefix(
        self, prefix: str | bytes, revision: int = 0, *, limit: int = 0, keys_only: bool = False
    ) -> Pairs:
        """Return the keys that start with ``prefix``, with their values.

        Args:
            revision: read the keys as they were at this revision; 0 means now.
            limit: return at most this many keys; 0 means all.
            keys_only: leave the values empty.
        """
        if limit < 0:
            raise ValueError("limit must not be negative")
        start, end = prefix_range(prefix)
        request = RangeRequest(key=start, range_end=end, revision=revision, limit=limit, keys_only=keys_only)
        return Pairs(await self.channel.unary(RANGE, request))

    @returns_deferred
    async def count(self, prefix: str | bytes = "", revision: int = 0) -> int:
        """Return the number of keys that start with ``prefix``, now or at ``revision``."""
        start, end = prefix_range(prefix)
        request = RangeRequest(key=start, range_end=end, revision=revision, count_only=True)
        return (await self.channel.unary(RANGE, request)).count

    def scan(self, prefix: str | bytes = "", revision: int = 0, *, keys_only: bool = False) -> RangeReader:
        """Like :meth:`get_prefix`, but the keys need not fit in memory: they are read while you iterate over them."""
        return RangeReader(self.channel, as_bytes(prefix), revision, keys_only=keys_only)

    @returns_deferred
    async def put(
        self,
        key: str | bytes,
        value: str | bytes,
        lease: GrantedLease | None = None,
        *,
        ttl_s: int | timedelta | None = None,
        message: str | bytes = "",
    ) -> int:
        """Set a key, and return the revision of this change.

        With ``ttl_s``, the key gets a lease of its own. The next write with ``ttl_s`` revokes that lease, and so does
        :meth:`delete`, in whichever process they run, unless you have attached other keys to the lease. The lease stays
        until it expires if the key is removed or overwritten in another way, if the response to the write is lost, or
        if the user may not read the key.

        Args:
            lease: delete the key when this lease ends.
            ttl_s: delete the key after this time, unless it is put again. You cannot combine this with ``lease``.
            message: the reason for the change, for the history; at most 1,000 bytes of UTF-8. All writes accept it.

        Raises:
            KVError: the write has failed. If ``code`` is ``UNAVAILABLE`` or ``DEADLINE_EXCEEDED``, it may still have
                been applied, except after a :class:`ConnectError`.
        """
        request = put_request(key, value, lease, message)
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
        message: str | bytes = "",
    ) -> int:
        """Like :meth:`put`, but encode the value as JSON."""
        return await self.put(key, to_json(value), lease, ttl_s=ttl_s, message=message)

    @returns_deferred
    async def update(
        self,
        key: str | bytes,
        function: Callable[[bytes | None], str | bytes],
        *,
        ttl_s: int | timedelta | None = None,
        message: str | bytes = "",
    ) -> bytes:
        """Update a key with compare-and-swap: pass its value to ``function``, write the result, and return the result.

        If another client changes the key in between, the function is called again, so it should have no side effects.
        Nothing is written if the function raises an exception. Without ``ttl_s``, an unchanged value is not written
        either.

        Args:
            function: gets the value, or None if the key does not exist, and returns the new value. It cannot be
                ``async``.
            ttl_s: delete the key after this time from now, even if its value stays the same. By default, the key keeps
                its lease, and so its time to live.

        Raises:
            ContentionError: other clients have changed the key during each of 100 attempts. Nothing was written.
            KVError: the write has failed, as in :meth:`put`. It is not retried, so a change is never applied twice.
        """
        ttl_s = None if ttl_s is None else checked_ttl(ttl_s)
        attempts = count(1)
        while True:
            found = await self.get(key)
            value = as_bytes(function(None if found is None else found.value))
            if await replace_value(self.channel, as_bytes(key), found, value, ttl_s, next(attempts), as_bytes(message)):
                return value

    @returns_deferred
    async def update_json(
        self,
        key: str | bytes,
        function: Callable[[Any], Any],
        default: object = None,
        *,
        ttl_s: int | timedelta | None = None,
        message: str | bytes = "",
    ) -> Any:
        """Like :meth:`update`, for JSON. If the key does not exist, ``function`` gets ``default``."""
        return json.loads(await self.update(key, on_json(key, function, default), ttl_s=ttl_s, message=message))

    @returns_deferred
    async def delete(self, key: str | bytes, *, message: str | bytes = "") -> bool:
        """Delete a key, and return whether it existed."""
        return await delete_with_lease(self.channel, as_bytes(key), as_bytes(message))

    @returns_deferred
    async def delete_prefix(self, prefix: str | bytes, *, message: str | bytes = "") -> int:
        """Delete all keys that start with ``prefix``, and return their number."""
        start, end = prefix_range(prefix)
        request = DeleteRangeRequest(key=start, range_end=end, message=as_bytes(message))
        return (await self.channel.unary(DELETE_RANGE, request)).deleted

    @returns_deferred
    async def txn(
        self,
        when: Iterable[Compare] = (),
        then: Sequence[RequestOp] = (),
        otherwise: Sequence[RequestOp] = (),
        *,
        message: str | bytes = "",
    ) -> Outcome:
        """Check conditions and change keys in one atomic step. :class:`Key` builds the conditions and operations.

        Args:
            when: the conditions.
            then: the operations to execute if all conditions hold.
            otherwise: the operations to execute if a condition does not hold.
        """
        request = TxnRequest(compare=when, success=then, failure=otherwise, message=as_bytes(message))
        return Outcome(await self.channel.unary(TXN, request))

    def watch(
        self, key: str | bytes = "", *, prefix: str | bytes = "", revision: int = 0, previous: bool = False
    ) -> Changes:
        """Watch for changes to ``key``, or to all keys that start with ``prefix``.

        Args:
            revision: begin with the changes of this revision; 0 means with the next change.
            previous: also deliver the value before each change, as :attr:`Change.previous`.
        """
        if key and prefix:
            raise ValueError('pass a key or a prefix, not both; for a prefix, call watch(prefix="config/")')
        start, end = (as_bytes(key), b"") if key else prefix_range(prefix)
        request = WatchCreateRequest(key=start, range_end=end, start_revision=revision, prev_kv=previous)
        return Changes(Watcher(self.channel, request))

    # --- history -----------------------------------------------------------------------------------------------------

    @returns_deferred
    async def times(self, revisions: Iterable[int]) -> dict[int, datetime]:
        """Return the time of each revision, to the second. Revisions whose time is unknown are omitted.

        Raises:
            NoTimesError: the server does not record times, for example because it is etcd.
        """
        return await times_of(self.channel, revisions)

    @returns_deferred
    async def revision_at(self, moment: datetime) -> int:
        """Return the revision that was current at a time, to the second, to read an old value with :meth:`get`.

        Args:
            moment: the time. Without a time zone, it is local time.

        Raises:
            TooEarlyError: the server's history does not go back that far.
            KVError: the server does not know the times of the revisions around that time.
            NoTimesError: the server does not record times, for example because it is etcd.
        """
        return await revision_at(self.channel, moment)

    # --- coordination ------------------------------------------------------------------------------------------------

    def lease(self, ttl_s: int | timedelta) -> Lease:
        """Return a lease that is renewed automatically: ``async with kv.lease(ttl_s=10) as lease``.

        Args:
            ttl_s: how long the lease and its keys remain if this program crashes.
        """
        return Lease(self.channel, in_whole_seconds(ttl_s))

    def lock(
        self,
        name: str | bytes,
        lease: GrantedLease | None = None,
        *,
        ttl_s: int | timedelta = 10,
        timeout_s: float | timedelta | None = None,
    ) -> Lock:
        """Return a lock that only one client can hold at a time. A ``with`` or ``async with`` block acquires it.

        The lock stores its keys below ``NAME/``. Do not put other keys there.

        Args:
            lease: the lock is lost when this lease ends. By default, the lock has a lease of its own while it is held.
            ttl_s: the TTL of the lock's own lease, which is how long the lock remains if this program crashes.
            timeout_s: how long to wait for the lock before raising ``TimeoutError``; None means no limit. With 0, only
                a free lock is acquired.
        """
        timeout_s = None if timeout_s is None else in_seconds(timeout_s)
        if timeout_s is not None and timeout_s < 0:
            raise ValueError("timeout_s must not be negative; None means no limit")
        return Lock(self.channel, as_bytes(name), lease, checked_ttl(ttl_s), timeout_s)

    def election(
        self, name: str | bytes, lease: GrantedLease | None = None, *, ttl_s: int | timedelta = 10
    ) -> Election:
        """Return an election, to campaign in it or to observe it. Most programs should use :meth:`leading`.

        Args:
            lease: the candidacy ends with this lease. By default, a candidate has a lease of its own until it resigns.
            ttl_s: the TTL of that lease, which is how long there is no leader if this program crashes.
        """
        return Election(self.channel, as_bytes(name), lease, checked_ttl(ttl_s))

    # --- recipes that survive outages --------------------------------------------------------------------------------

    def leading(self, election: str | bytes, value: str | bytes = "", ttl_s: int | timedelta = 10) -> Leading:
        """Elect one leader among the programs that call this: ``async with kv.leading("scheduler") as leading``.

        Args:
            election: the name of the election. Its keys are stored below ``NAME/``; do not put other keys there.
            value: what other clients see while this program is the leader, for example its address.
            ttl_s: how long there is no leader if this program crashes.
        """
        return Leading(self.channel, as_bytes(election), as_bytes(value), in_whole_seconds(ttl_s))

    def mirror(
        self, prefix: str | bytes, on_change: Callable[[Change], object] | None = None, *, allow_stale: bool = False
    ) -> Mirror:
        """Return a mapping of all keys with a prefix that stays up to date: ``async with kv.mirror("a/") as keys``.

        Args:
            on_change: called with each :class:`Change` after the mapping is updated. If it is an ``async`` function,
                each call is awaited before the next one.
            allow_stale: start even without a quorum, with one member's data, which is not current.
        """
        return Mirror(self.channel, as_bytes(prefix), on_change, allow_stale=allow_stale)

    def mirror_text(
        self,
        prefix: str | bytes,
        on_change: Callable[[str, str | None], object] | None = None,
        *,
        allow_stale: bool = False,
    ) -> DecodedMirror[str]:
        """Like :meth:`mirror`, but the values are strings, and the keys are strings without the prefix.

        Args:
            on_change: called with such a key and its new value, or with None if the key no longer has a value.
        """
        return DecodedMirror(partial(self.mirror, allow_stale=allow_stale), prefix, bytes.decode, on_change)

    def mirror_json(
        self, prefix: str | bytes, on_change: Callable[[str, Any], object] | None = None, *, allow_stale: bool = False
    ) -> DecodedMirror[Any]:
        """Like :meth:`mirror_text`, for values that are JSON."""
        return DecodedMirror(partial(self.mirror, allow_stale=allow_stale), prefix, json.loads, on_change)

    def mirror_settings[T](
        self,
        prefix: str | bytes,
        kind: type[T],
        on_change: Callable[[T], object] | None = None,
        *,
        allow_stale: bool = False,
    ) -> SettingsMirror[T]:
        """Mirror the keys with a prefix into an object: ``kv.mirror_settings("shop/", Settings)``.

        Args:
            kind: a dataclass or a model of pydantic 2. Each field has the key of its name below ``prefix``.
            on_change: called with the new object after each valid change, and once for a whole transaction.
            allow_stale: see :meth:`mirror`.

        Raises:
            TypeError: the class or the type of one of its fields is not supported.
        """
        return SettingsMirror(self.channel, as_bytes(prefix), kind, on_change, allow_stale=allow_stale)

    def register(
        self,
        key: str | bytes | Instance,
        value: str | bytes = "",
        ttl_s: int | timedelta = 10,
        *,
        check: Checks = None,
    ) -> Registration:
        """Keep a key while the program runs: ``async with kv.register(Instance("web", "10.0.0.5:8080"))``.

        Args:
            key: an :class:`Instance` of a service, or any key.
            value: the value of the key. Omit it for an instance.
            ttl_s: how long the key remains if this program crashes.
            check: a :class:`Check`, the URL, command or function for one, or a list of these. The key exists only while
                all checks pass.
        """
        if isinstance(key, Instance) and value:
            raise TypeError("an instance has no value; pass its TTL as ttl_s")
        key = key if isinstance(key, Instance) else as_bytes(key)
        return Registration(self.channel, key, as_bytes(value), in_whole_seconds(ttl_s), check)

    @returns_deferred
    async def services(self, name: str = "", tag: str = "") -> list[Instance]:
        """Return the passing instances of a service, or of all services, optionally only those with a tag."""
        if tag and not isinstance(tag, str):
            raise TypeError(f"the tag must be one string, not {tag!r}")
        return passing(await read_statuses(self.channel, name, tag))

    def catalog(self, name: str = "", *, allow_stale: bool = False) -> Catalog:
        """Watch the instances of a service, or of all services: ``async with kv.catalog("web") as catalog``.

        Args:
            allow_stale: see :meth:`mirror`.
        """
        return Catalog(self.channel, name, allow_stale=allow_stale)

    # --- other calls -------------------------------------------------------------------------------------------------

    @returns_deferred
    async def call[Q: Message, R: Message](self, method: Method[Q, R], request: Q) -> R:
        """Send a gRPC request that has no method of its own, and return the response. Streams are not supported.

        Args:
            method: a constant from :mod:`twistedkv.client.methods`, such as ``MEMBER_LIST``.
            request: a message from :mod:`twistedkv.pb.rpc_pb2`, such as ``MemberListRequest()``.
        """
        return await self.channel.unary(method, request)

    @returns_deferred
    async def close(self) -> None:
        """Close the connections of this event loop, as the end of ``async with`` does. Calls in progress fail.

        Any thread can call this. If several loops have used the client, await the result in the one that you mean.
        """
        await shielded(Deferred.fromCoroutine(self.channel.close()))  # Otherwise its leases would still be renewed.

    @returns_deferred
    async def __aenter__(self) -> Client:
        return self

    @returns_deferred
    async def __aexit__(self, *exception: object) -> None:
        await self.close()
