"""The client for programs without an event loop."""

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from functools import partial
from itertools import count
from typing import Any, cast, overload
from weakref import ref

from google.protobuf.message import Message
from twisted.internet.defer import Deferred

from twistedkv.client.awaitable import Iteration, returns_deferred
from twistedkv.client.blocking.catalog import BlockingCatalog
from twistedkv.client.blocking.settings import BlockingSettingsMirror, BlockingValidatingMirror
from twistedkv.client.blocking.wrappers import (
    BlockingChanges,
    BlockingDecodedMirror,
    BlockingElection,
    BlockingLeading,
    BlockingLease,
    BlockingLock,
    BlockingMirror,
    BlockingRegistration,
)
from twistedkv.client.client import Client, Pairs
from twistedkv.client.config.redirection import OBSERVERS, Redirection
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.registration import Checks
from twistedkv.client.kv.changes import Change
from twistedkv.client.kv.expiring import checked_ttl
from twistedkv.client.kv.txn import GrantedLease, Outcome
from twistedkv.client.kv.values import on_json, replace_value, to_json
from twistedkv.client.loopthread import LoopThread
from twistedkv.client.opening import ChannelOpener, describe
from twistedkv.client.transport.channel import TIMEOUT_S
from twistedkv.client.transport.endpoints import FileName, file_names
from twistedkv.pb.keys import as_bytes
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.methods import TXN, Method
from twistedkv.pb.rpc_pb2 import Compare, RequestOp, TxnRequest
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.scheduling.durations import in_seconds
from twistedkv.scheduling.reactor import Reactor


class BlockingClient:
    """A client for Flask, Django and scripts: ``with BlockingClient("https://10.0.0.1:2379") as kv``.

    It accepts the arguments of :class:`Client`, except ``reactor``. Its methods return when they are done, and Ctrl-C
    interrupts them. They return :class:`BlockingLock` instead of :class:`Lock`, and so on, which you use with ``with``
    and ``for`` instead of ``async with`` and ``async for``. ``scan`` returns a plain iterator.

    Any number of threads can share one client. After a fork, the client works in both processes, each with its own
    connections. Leases, locks and other objects that are used in a ``with`` block stay with the process that started
    them.

    Args:
        endpoints: URLs of the cluster's servers, also as a list or with commas; the next one is used when one fails.
            Without any, the client finds its servers as ``tkv`` does: by variables, the profile, or on this machine.
        ca_file: the CA certificates to trust, instead of the system's.
        cert_file, key_file: the client's certificate and private key.
        user, password: the credentials for a cluster with authentication.
        timeout_s: the timeout for each call, including retries.
        tls: Twisted's TLS options instead of the files, as for :class:`Client`.
        auto_sync: whether to fail over to the members in the member list, as for :class:`Client`.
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
        auto_sync: bool | None = None,
    ) -> None:
        cert_file, key_file, ca_file = file_names(cert_file, key_file, ca_file)
        files = TLSConfig(cert_file, key_file, ca_file)
        self._timeout_s = in_seconds(timeout_s)
        # The first call starts the thread.
        self._open = ChannelOpener(endpoints, files, user, password, self._timeout_s, tls, auto_sync)
        # Only the clients of this process are in use.
        self._clients: dict[tuple[LoopThread, Redirection | None], Client] = {}
        self._copies = _LocalCopies(self._open)

    def __repr__(self) -> str:
        return describe("BlockingClient", self._open.endpoints)

    def __getstate__(self) -> dict[str, Any]:
        """Return the state to pickle, without connections, for example when ``multiprocessing`` passes the client."""
        return {**self.__dict__, "_clients": {}}

    # --- keys --------------------------------------------------------------------------------------------------------

    def get(self, key: str | bytes, revision: int = 0) -> KeyValue | None:
        """Return a key with its value and its revisions, or None if the key does not exist.

        Args:
            revision: read the key as it was at this revision; 0 means now.

        Raises:
            CompactedError: the revision is no longer in the history.
        """
        return self._run(lambda kv: kv.get(key, revision))

    @overload
    def get_text(self, key: str | bytes) -> str | None: ...
    @overload
    def get_text[T](self, key: str | bytes, default: T) -> str | T: ...
    def get_text(self, key: str | bytes, default: object = None) -> Any:
        """Return a key's value as a string, or ``default`` if the key does not exist.

        Raises:
            ValueError: the value is not UTF-8.
        """
        return self._run(lambda kv: kv.get_text(key, default))

    def get_json(self, key: str | bytes, default: object = None) -> Any:
        """Return a key's value decoded from JSON, or ``default`` if the key does not exist.

        Raises:
            ValueError: the value is not JSON.
        """
        return self._run(lambda kv: kv.get_json(key, default))

    def get_prefix(self, prefix: str | bytes, revision: int = 0, *, limit: int = 0, keys_only: bool = False) -> Pairs:
        """Return the keys that start with ``prefix``, with their values.

        Args:
            revision: read the keys as they were at this revision; 0 means now.
            limit: return at most this many keys; 0 means all.
            keys_only: leave the values empty.
        """
        return self._run(lambda kv: kv.get_prefix(prefix, revision, limit=limit, keys_only=keys_only))

    def count(self, prefix: str | bytes = "", revision: int = 0) -> int:
        """Return the number of keys that start with ``prefix``, now or at ``revision``."""
        return self._run(lambda kv: kv.count(prefix, revision))

    def scan(self, prefix: str | bytes = "", revision: int = 0, *, keys_only: bool = False) -> Iterator[KeyValue]:
        """Like :meth:`get_prefix`, but the keys need not fit in memory: they are read while you iterate over them."""
        thread, client = self._connect()
        for page in thread.iterate(Iteration(client.scan(prefix, revision, keys_only=keys_only).pages())):
            yield from page

    def put(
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
        return self._run(lambda kv: kv.put(key, value, lease, ttl_s=ttl_s, message=message))

    def put_json(
        self,
        key: str | bytes,
        value: object,
        lease: GrantedLease | None = None,
        *,
        ttl_s: int | timedelta | None = None,
        message: str | bytes = "",
    ) -> int:
        """Like :meth:`put`, but encode the value as JSON."""
        return self.put(key, to_json(value), lease, ttl_s=ttl_s, message=message)

    def update(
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
        thread, client = self._connect()
        ttl_s = None if ttl_s is None else checked_ttl(ttl_s)
        attempts = count(1)
        while True:
            found = self.get(key)
            # The function runs in the caller's thread, so it may block.
            value = as_bytes(function(None if found is None else found.value))
            replace = partial(returns_deferred(replace_value), client.channel, as_bytes(key), found, value, ttl_s)
            if thread.run(partial(replace, next(attempts), as_bytes(message))):
                return value

    def update_json(
        self,
        key: str | bytes,
        function: Callable[[Any], Any],
        default: object = None,
        *,
        ttl_s: int | timedelta | None = None,
        message: str | bytes = "",
    ) -> Any:
        """Like :meth:`update`, for JSON. If the key does not exist, ``function`` gets ``default``."""
        return json.loads(self.update(key, on_json(key, function, default), ttl_s=ttl_s, message=message))

    def delete(self, key: str | bytes, *, message: str | bytes = "") -> bool:
        """Delete a key, and return whether it existed."""
        return self._run(lambda kv: kv.delete(key, message=message))

    def delete_prefix(self, prefix: str | bytes, *, message: str | bytes = "") -> int:
        """Delete all keys that start with ``prefix``, and return their number."""
        return self._run(lambda kv: kv.delete_prefix(prefix, message=message))

    def txn(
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
        # The caller's thread reads the arguments. A generator that uses the client would block the client's thread.
        return Outcome(
            self.call(TXN, TxnRequest(compare=when, success=then, failure=otherwise, message=as_bytes(message)))
        )

    def watch(
        self, key: str | bytes = "", *, prefix: str | bytes = "", revision: int = 0, previous: bool = False
    ) -> BlockingChanges:
        """Changes of a key, or of all keys with a prefix: ``for change in kv.watch("k")``.

        Args:
            revision: begin with the changes of this revision; 0: with the next one.
            previous: also give the value before each change.
        """
        thread, client = self._connect()
        return BlockingChanges(thread, client.watch(key, prefix=prefix, revision=revision, previous=previous))

    # --- history -----------------------------------------------------------------------------------------------------

    def times(self, revisions: Iterable[int]) -> dict[int, datetime]:
        """Return the time of each revision, to the second. Revisions whose time is unknown are omitted.

        Raises:
            NoTimesError: the server does not record times, for example because it is etcd.
        """
        wanted = list(revisions)  # A generator that uses the client would block the client's thread.
        return self._run(lambda kv: kv.times(wanted))

    def revision_at(self, moment: datetime) -> int:
        """Return the revision that was current at a time, to the second, to read an old value with :meth:`get`.

        Args:
            moment: the time. Without a time zone, it is local time.

        Raises:
            TooEarlyError: the server's history does not go back that far.
            KVError: the server does not know the times of the revisions around that time.
            NoTimesError: the server does not record times, for example because it is etcd.
        """
        return self._run(lambda kv: kv.revision_at(moment))

    # --- coordination ------------------------------------------------------------------------------------------------

    def lease(self, ttl_s: int | timedelta) -> BlockingLease:
        """A lease that keeps itself alive, from ``with`` or :meth:`BlockingLease.grant` on."""
        thread, client = self._connect()
        return BlockingLease(thread, client.lease(ttl_s))

    def lock(
        self,
        name: str | bytes,
        lease: GrantedLease | None = None,
        *,
        ttl_s: int | timedelta = 10,
        timeout_s: float | timedelta | None = None,
    ) -> BlockingLock:
        """Return a lock that only one client can hold at a time. A ``with`` or ``async with`` block acquires it.

        The lock stores its keys below ``NAME/``. Do not put other keys there.

        Args:
            lease: the lock is lost when this lease ends. By default, the lock has a lease of its own while it is held.
            ttl_s: the TTL of the lock's own lease, which is how long the lock remains if this program crashes.
            timeout_s: how long to wait for the lock before raising ``TimeoutError``; None means no limit. With 0, only
                a free lock is acquired.
        """
        thread, client = self._connect()
        return BlockingLock(thread, client.lock(name, lease, ttl_s=ttl_s, timeout_s=timeout_s))

    def election(
        self, name: str | bytes, lease: GrantedLease | None = None, *, ttl_s: int | timedelta = 10
    ) -> BlockingElection:
        """Return an election, to campaign in it or to observe it. Most programs should use :meth:`leading`.

        Args:
            lease: the candidacy ends with this lease. By default, a candidate has a lease of its own until it resigns.
            ttl_s: the TTL of that lease, which is how long there is no leader if this program crashes.
        """
        thread, client = self._connect()
        return BlockingElection(thread, client.election(name, lease, ttl_s=ttl_s))

    # --- recipes that survive outages --------------------------------------------------------------------------------

    def leading(self, election: str | bytes, value: str | bytes = "", ttl_s: int | timedelta = 10) -> BlockingLeading:
        """Elect one leader among the programs that call this: ``with kv.leading("scheduler") as leading``.

        Args:
            value: shown to other clients, for example our address.
            ttl_s: how long nobody leads if this program crashes.
        """
        thread, client = self._connect()
        return BlockingLeading(thread, client.leading(election, value, ttl_s))

    def mirror(
        self, prefix: str | bytes, on_change: Callable[[Change], object] | None = None, *, allow_stale: bool = False
    ) -> BlockingMirror:
        """A mapping of all keys with a prefix that is always up to date: ``config = kv.mirror("config/")``.

        Args:
            on_change: called for each change after the mapping has it, in a thread of its own.
            allow_stale: start even without a quorum, with one member's data, which is not current.
        """
        return self._copies.add(BlockingMirror(self._connect, prefix, on_change, self._timeout_s, allow_stale))

    def mirror_text(
        self,
        prefix: str | bytes,
        on_change: Callable[[str, str | None], object] | None = None,
        *,
        allow_stale: bool = False,
    ) -> BlockingDecodedMirror[str]:
        """Like :meth:`mirror`, but the values are strings, and the keys are strings without the prefix.

        Args:
            on_change: called with such a key and its new value, or with None if the key no longer has a value.
        """
        return BlockingDecodedMirror(partial(self.mirror, allow_stale=allow_stale), prefix, bytes.decode, on_change)

    def mirror_json(
        self, prefix: str | bytes, on_change: Callable[[str, Any], object] | None = None, *, allow_stale: bool = False
    ) -> BlockingDecodedMirror[Any]:
        """Like :meth:`mirror_text`, for values that are JSON."""
        return BlockingDecodedMirror(partial(self.mirror, allow_stale=allow_stale), prefix, json.loads, on_change)

    def mirror_settings[T](
        self,
        prefix: str | bytes,
        kind: type[T],
        on_change: Callable[[T], object] | None = None,
        *,
        allow_stale: bool = False,
    ) -> BlockingSettingsMirror[T]:
        """Mirror the keys with a prefix into an object: ``kv.mirror_settings("shop/", Settings)``.

        Args:
            kind: a dataclass or a model of pydantic 2. Each field has the key of its name below ``prefix``.
            on_change: called with the new object after each valid change, and once for a whole transaction.
            allow_stale: see :meth:`mirror`.

        Raises:
            TypeError: the class or the type of one of its fields is not supported.
        """
        raw = BlockingValidatingMirror(self._connect, prefix, kind, on_change, self._timeout_s, allow_stale)
        return BlockingSettingsMirror(self._copies.add(raw))

    def register(
        self,
        key: str | bytes | Instance,
        value: str | bytes = "",
        ttl_s: int | timedelta = 10,
        *,
        check: Checks = None,
    ) -> BlockingRegistration:
        """Keep a key as long as the program runs: ``with kv.register(Instance("web", "10.0.0.5:8080"))``.

        Args:
            key: an instance of a service, or any key with its ``value``.
            ttl_s: how long the key remains if this program crashes.
            check: the key exists only while this :class:`Check`, or one with this target, passes. May be a list.
        """
        thread, client = self._connect()
        return BlockingRegistration(thread, client.register(key, value, ttl_s, check=check))

    def services(self, name: str = "", tag: str = "") -> list[Instance]:
        """Return the passing instances of a service, or of all services, optionally only those with a tag."""
        return self._run(lambda kv: kv.services(name, tag))

    def catalog(self, name: str = "", *, allow_stale: bool = False) -> BlockingCatalog:
        """The instances of a service, or of all, always up to date: ``catalog = kv.catalog("web")``.

        Args:
            allow_stale: see :meth:`mirror`.
        """
        return self._copies.add(BlockingCatalog(self._connect, name, self._timeout_s, allow_stale))

    # --- other calls -------------------------------------------------------------------------------------------------

    def call[Q: Message, R: Message](self, method: Method[Q, R], request: Q) -> R:
        """Send a gRPC request that has no method of its own, and return the response. Streams are not supported.

        Args:
            method: a constant from :mod:`twistedkv.client.methods`, such as ``MEMBER_LIST``.
            request: a message from :mod:`twistedkv.pb.rpc_pb2`, such as ``MemberListRequest()``.
        """
        return self._run(lambda kv: kv.call(method, request))

    def close(self) -> None:
        """Close the connections of this process. Calls in progress fail, and later ones, too."""
        thread, _ = self._connect()
        for (owner, _redirection), client in list(self._clients.items()):
            if owner is thread:
                thread.run(client.close)

    def __enter__(self) -> BlockingClient:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _run[T](self, call: Callable[[Client], Deferred[T]]) -> T:
        thread, client = self._connect()

        def begin() -> Deferred[T]:
            with client.channel.write_batch:  # The batch sends the request now, which saves a turn of the loop.
                return call(client)

        return thread.run(begin)

    def _connect(self) -> tuple[LoopThread, Client]:
        """The thread and the client of this process."""
        thread = LoopThread.current()
        redirection = self._open.redirection
        client = self._clients.get((thread, redirection))
        if client is None:  # If several threads get here, they all use the client that is stored first.
            channel = self._open.open(cast(Reactor, thread.reactor), redirection)
            client = self._clients.setdefault((thread, redirection), Client.over(channel))
        return thread, client


class _LocalCopies:
    """The mirrors and catalogs of a client, which restart when a test server becomes or stops being the default.

    So a test sees neither the values of another cluster nor those of the previous test.
    """

    def __init__(self, opener: ChannelOpener) -> None:
        self._opener = opener
        self._redirection = opener.redirection
        self._copies: dict[int, ref[BlockingMirror | BlockingCatalog]] = {}  # A mirror is not hashable.
        if opener.can_be_redirected:
            OBSERVERS.add(self)

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self._opener,)  # Weak references cannot be pickled.

    def add[Copy: BlockingMirror | BlockingCatalog](self, copy: Copy) -> Copy:
        # The callback of a WeakValueDictionary is Python code, which would swallow a signal handler's exception.
        self._copies[id(copy)] = ref(copy, partial(self._copies.pop, id(copy)))
        return copy

    def redirection_changed(self) -> None:
        previous, self._redirection = self._redirection, self._opener.redirection
        for reference in list(self._copies.values()):
            if (copy := reference()) is None:
                continue
            if not (isinstance(copy, BlockingMirror) and copy._on_change and copy._mirrors):
                copy.__exit__()  # The next read starts it again.
            elif previous != self._redirection:  # The program waits for callbacks, and may never read it again.
                copy.__exit__()
                _ = copy.is_current
