"""The client for programs without an event loop."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from functools import partial
from itertools import count
from typing import Any, TypeVar, overload

from twisted.internet.defer import Deferred

from twistedkv.client.awaitable import Iteration, returns_deferred
from twistedkv.client.blocking.catalog import BlockingCatalog
from twistedkv.client.blocking.thread import LoopThread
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
from twistedkv.client.concurrency.registration import Checks
from twistedkv.client.kv.changes import Change
from twistedkv.client.kv.expiring import checked_ttl
from twistedkv.client.kv.instances import Instance
from twistedkv.client.kv.txn import GrantedLease, Outcome
from twistedkv.client.kv.values import on_json, replace_value, to_json
from twistedkv.client.opening import channel_opener, describe
from twistedkv.client.transport.channel import TIMEOUT_S
from twistedkv.client.transport.endpoints import FileName, file_names
from twistedkv.pb.keys import as_bytes
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.methods import Method, Q, R
from twistedkv.pb.rpc_pb2 import Compare, RequestOp
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.waiting.durations import in_seconds

T = TypeVar("T")


class BlockingClient:
    """A :class:`Client` for Flask, Django and scripts: ``with BlockingClient("https://10.0.0.1:2379") as kv``.

    Its methods have the same names and arguments, and return when they are done. Ctrl-C ends them. Any number of
    threads can share one client. After a fork, the client works in both processes, each with connections of its own.

    Args:
        endpoints: URLs of the cluster's servers, also as a list or with commas; the next one is used when one fails.
            Without any, the client finds its servers as ``tkv`` does: by variables, the profile, or on this machine.
        ca_file: certificates of authorities to trust, instead of the system's.
        cert_file, key_file: the client's certificate.
        user, password: for a cluster with authentication.
        timeout_s: for each call, with all its attempts.
        tls: Twisted's TLS options instead of the files, as for :class:`Client`.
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
    ) -> None:
        cert_file, key_file, ca_file = file_names(cert_file, key_file, ca_file)
        files = TLSConfig(cert_file, key_file, ca_file)
        self._timeout_s = in_seconds(timeout_s)
        # The first call starts the thread.
        self._open = channel_opener(endpoints, files, user, password, self._timeout_s, tls)
        self._clients: dict[LoopThread, Client] = {}  # only that of this process is in use

    def __repr__(self) -> str:
        return describe("BlockingClient", self._open.args[0])

    def __getstate__(self) -> dict[str, Any]:
        """What another process needs that gets this client as an argument, for example from ``multiprocessing``."""
        return {**self.__dict__, "_clients": {}}

    # --- keys --------------------------------------------------------------------------------------------------------

    def get(self, key: str | bytes, revision: int = 0) -> KeyValue | None:
        """A key's value, with its revisions; None if it does not exist. ``revision``: read an older value."""
        return self._run(lambda kv: kv.get(key, revision))

    @overload
    def get_text(self, key: str | bytes) -> str | None: ...
    @overload
    def get_text(self, key: str | bytes, default: T) -> str | T: ...
    def get_text(self, key: str | bytes, default: object = None) -> Any:
        """A key's value as a string, or ``default`` if it does not exist. Raises a ValueError if it is not UTF-8."""
        return self._run(lambda kv: kv.get_text(key, default))

    def get_json(self, key: str | bytes, default: object = None) -> Any:
        """What a key's JSON means, or ``default`` if it does not exist. Raises a ValueError if it is not JSON."""
        return self._run(lambda kv: kv.get_json(key, default))

    def get_prefix(self, prefix: str | bytes, revision: int = 0, *, limit: int = 0, keys_only: bool = False) -> Pairs:
        """The keys that start with ``prefix``: all, or the first ``limit``. With ``keys_only``, values are empty."""
        return self._run(lambda kv: kv.get_prefix(prefix, revision, limit=limit, keys_only=keys_only))

    def count(self, prefix: str | bytes = "", revision: int = 0) -> int:
        """The number of keys that start with ``prefix``."""
        return self._run(lambda kv: kv.count(prefix, revision))

    def scan(self, prefix: str | bytes = "", revision: int = 0, *, keys_only: bool = False) -> Iterator[KeyValue]:
        """Like :meth:`get_prefix`, for any number of keys: they are read while the program iterates over them."""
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
    ) -> int:
        """Set a key, and return the revision of this change. It is deleted when ``lease`` ends, or after ``ttl_s``."""
        return self._run(lambda kv: kv.put(key, value, lease, ttl_s=ttl_s))

    def put_json(
        self,
        key: str | bytes,
        value: object,
        lease: GrantedLease | None = None,
        *,
        ttl_s: int | timedelta | None = None,
    ) -> int:
        """Like :meth:`put`, with the value as JSON."""
        return self.put(key, to_json(value), lease, ttl_s=ttl_s)

    def update(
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
        thread, client = self._connect()
        ttl_s = None if ttl_s is None else checked_ttl(ttl_s)
        attempts = count(1)
        while True:
            found = self.get(key)
            value = as_bytes(function(None if found is None else found.value))  # in this thread, so it may block
            replace = partial(returns_deferred(replace_value), client.channel, as_bytes(key), found, value, ttl_s)
            if thread.run(partial(replace, next(attempts))):
                return value

    def update_json(
        self,
        key: str | bytes,
        function: Callable[[Any], Any],
        default: object = None,
        *,
        ttl_s: int | timedelta | None = None,
    ) -> Any:
        """Like :meth:`update`, for JSON. If the key does not exist, ``function`` gets ``default``."""
        return json.loads(self.update(key, on_json(key, function, default), ttl_s=ttl_s))

    def delete(self, key: str | bytes) -> bool:
        """Delete a key. Returns whether it existed."""
        return self._run(lambda kv: kv.delete(key))

    def delete_prefix(self, prefix: str | bytes) -> int:
        """Delete all keys that start with ``prefix``, and return their number."""
        return self._run(lambda kv: kv.delete_prefix(prefix))

    def txn(
        self, when: Iterable[Compare] = (), then: Sequence[RequestOp] = (), otherwise: Sequence[RequestOp] = ()
    ) -> Outcome:
        """Check conditions and change keys in one step; :class:`~twistedkv.client.kv.txn.Key` makes both."""
        return self._run(lambda kv: kv.txn(when, then, otherwise))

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
        """When revisions were reached, to the second. Those whose time is unknown are left out."""
        return self._run(lambda kv: kv.times(revisions))

    def revision_at(self, moment: datetime) -> int:
        """The last revision at a moment, to the second, for example to read an old value with :meth:`get`."""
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
        """A lock that is lost when ``lease`` ends. Without one, it has a lease of its own while it is held.

        Args:
            ttl_s: of its own lease: how long the lock remains if this program crashes.
            timeout_s: how long to wait for the lock before a TimeoutError; None: for ever.
        """
        thread, client = self._connect()
        return BlockingLock(thread, client.lock(name, lease, ttl_s=ttl_s, timeout_s=timeout_s))

    def election(self, name: str | bytes, lease: GrantedLease | None = None) -> BlockingElection:
        """An election. Without a lease, one can only observe it."""
        thread, client = self._connect()
        return BlockingElection(thread, client.election(name, lease))

    # --- recipes that survive outages --------------------------------------------------------------------------------

    def leading(self, election: str | bytes, value: str | bytes = "", ttl_s: int | timedelta = 10) -> BlockingLeading:
        """Elect one leader among the programs that call this: ``with kv.leading("scheduler") as leading``.

        Args:
            value: shown to other clients, for example our address.
            ttl_s: how long nobody leads if this program crashes.
        """
        thread, client = self._connect()
        return BlockingLeading(thread, client.leading(election, value, ttl_s))

    def mirror(self, prefix: str | bytes, on_change: Callable[[Change], object] | None = None) -> BlockingMirror:
        """A mapping of all keys with a prefix that is always up to date: ``config = kv.mirror("config/")``.

        Args:
            on_change: called for each change after the mapping has it, in a thread of its own.
        """
        return BlockingMirror(self._connect, prefix, on_change, self._timeout_s)

    def mirror_text(
        self, prefix: str | bytes, on_change: Callable[[str, str | None], object] | None = None
    ) -> BlockingDecodedMirror[str]:
        """Like :meth:`mirror`, with strings, and with keys that lack the prefix.

        Args:
            on_change: gets such a key and its new value, or None if it has none any more.
        """
        return BlockingDecodedMirror(self.mirror, prefix, bytes.decode, on_change)

    def mirror_json(
        self, prefix: str | bytes, on_change: Callable[[str, Any], object] | None = None
    ) -> BlockingDecodedMirror[Any]:
        """Like :meth:`mirror_text`, for values that are JSON."""
        return BlockingDecodedMirror(self.mirror, prefix, json.loads, on_change)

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
        """The instances of a service, or of all services, optionally only those with a tag."""
        return self._run(lambda kv: kv.services(name, tag))

    def catalog(self, name: str = "") -> BlockingCatalog:
        """The instances of a service, or of all, always up to date: ``catalog = kv.catalog("web")``."""
        return BlockingCatalog(self._connect, name, self._timeout_s)

    # --- other calls -------------------------------------------------------------------------------------------------

    def call(self, method: Method[Q, R], request: Q) -> R:
        """Call any unary method of etcd's API, as listed in :mod:`twistedkv.client.methods`."""
        return self._run(lambda kv: kv.call(method, request))

    def close(self) -> None:
        """Close the connections of this process. Calls in progress fail, and later ones, too."""
        self._run(lambda kv: kv.close())

    def __enter__(self) -> BlockingClient:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _run(self, call: Callable[[Client], Deferred[T]]) -> T:
        thread, client = self._connect()
        return thread.run(lambda: call(client))

    def _connect(self) -> tuple[LoopThread, Client]:
        """The thread and the client of this process."""
        thread = LoopThread.current()
        client = self._clients.get(thread)
        if client is None:  # of several threads, all get the first one's client
            client = self._clients.setdefault(thread, Client.over(self._open(thread.reactor)))
        return thread, client
