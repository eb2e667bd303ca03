"""Reads a range of any size in parts."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import Final

from twistedkv.client.awaitable import Iteration
from twistedkv.client.transport.channel import TIMEOUT_S, Channel
from twistedkv.client.transport.endpoints import ConnectError
from twistedkv.client.transport.retry import is_outage, is_transient
from twistedkv.errors import Code, KVError, RateLimitedError, RPCError
from twistedkv.pb.keys import FROM_KEY, prefix_end
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.methods import RANGE, RANGE_STREAM
from twistedkv.pb.rpc_pb2 import RangeRequest, RangeResponse

_FIRST_PAGE: Final = 100
_LARGEST_PAGE: Final = 5000  # Pages are limited because other clients wait while the server collects one.
# The target size of a page. The number of keys for it is estimated from the previous page.
_PAGE_BYTES: Final = 1 << 20
# The shares of the timeout for which a reader waits for a quorum. The rest is for the stale read or the error.
_QUORUM_SHARE: Final = 0.4
_LOGIN_SHARE: Final = 0.9


class RangeReader:
    """All keys with a prefix, in order and as of one revision: ``async for pair in kv.scan("users/")``.

    Each item is a :class:`KeyValue`. The keys are read in pages, and if the connection is lost, reading continues on
    the next server.

    Args:
        revision: 0 for the latest.
        keys_only: do not read the values.
        is_prefix: False: read only the key ``prefix`` itself.
        serializable: read the server's own copy, which needs no quorum and may be stale.

    Attributes:
        revision: the revision of the data. Unless you have chosen it, it is 0 until the first page has been read.
        count: the number of keys; 0 until the first page has been read.
        is_done: the last page has been read.

    Raises:
        CompactedError: the revision was compacted before all keys were read.
    """

    def __init__(
        self,
        channel: Channel,
        prefix: bytes,
        revision: int = 0,
        keys_only: bool = False,
        is_prefix: bool = True,
        *,
        serializable: bool = False,
    ) -> None:
        self._channel = channel
        self.prefix = prefix
        self._next = prefix or b"\0" if is_prefix else prefix  # The smallest key is b"\0".
        self._end = prefix_end(prefix) if is_prefix else prefix + b"\0"
        self._keys_only = keys_only
        self._serializable = serializable
        self._limit = _LARGEST_PAGE if keys_only else _FIRST_PAGE
        self._can_stream = True
        self.is_done = False
        self.revision = revision
        self.count = 0

    @classmethod
    def between(cls, channel: Channel, start: bytes, end: bytes, revision: int, keys_only: bool = False) -> RangeReader:
        """A reader of the keys from ``start`` up to, but not including, ``end``. Its prefix is empty."""
        reader = cls(channel, b"", revision, keys_only)
        reader._next, reader._end = start or b"\0", end
        return reader

    def __repr__(self) -> str:
        return f"<scan of {self.prefix.decode(errors='replace')!r}>"

    def __aiter__(self) -> Iteration[KeyValue]:
        return Iteration(self.pairs(), channel=self._channel)

    def skip_past(self, prefix: bytes) -> None:
        """Skip the remaining keys that start with ``prefix``."""
        self._next = prefix_end(prefix)
        self.is_done = self._next == FROM_KEY or (self._end != FROM_KEY and self._next >= self._end)

    async def pages(self) -> AsyncGenerator[Sequence[KeyValue]]:
        """The keys and values, in non-empty pages.

        The first page is read by Range, which returns the revision, and the others by RangeStream. Servers without
        RangeStream, such as etcd before 3.7, get a Range for each page.

        Raises:
            CompactedError: the revision has been compacted.
            KVError: another refusal of the server.
        """
        while not self.is_done:
            try:
                response = await self._channel.unary(RANGE, self._request(self._limit))
            except KVError as error:
                if self._limit == 1 or not exceeds_memory(error):
                    raise
                self._limit = max(self._limit // 10, 1)
                continue
            self.revision = self.revision or response.header.revision
            self.count = self.count or response.count
            self.is_done = not response.more
            if not response.kvs:
                continue
            average_bytes = max(response.ByteSize() // len(response.kvs), 1)
            self._limit = min(max(_PAGE_BYTES // average_bytes, 1), _LARGEST_PAGE)
            following = self._next = _after(response)
            yield response.kvs
            if self._can_stream and not self.is_done and self._next is following:
                async with aclosing(self._streamed()) as pages:  # With aclosing, closing the reader cancels the stream.
                    async for page in pages:
                        yield page

    async def pairs(self) -> AsyncGenerator[KeyValue]:
        """The contents of :meth:`pages`, one by one."""
        async with aclosing(self.pages()) as pages:
            async for page in pages:
                for pair in page:
                    yield pair

    async def _streamed(self) -> AsyncGenerator[Sequence[KeyValue]]:
        """The remaining pages from one stream. Ends early if the caller skips keys, or if the stream fails."""
        stream = await self._channel.stream(RANGE_STREAM)
        stream.send(self._request())
        stream.half_close()
        try:
            async for part in stream:
                response = part.range_response
                self.is_done = response.HasField("header")
                if response.kvs:
                    following = self._next = _after(response)
                    yield response.kvs
                    if self._next is not following:
                        return
        except RateLimitedError:
            return  # The next Range request waits for the rate limit.
        except KVError as error:
            # A member that runs out of memory while it reads a part refuses it. Smaller pages may still fit.
            self._can_stream = error.code != Code.UNIMPLEMENTED and not exceeds_memory(error)
            if self._can_stream and not is_transient(error) and not self._channel.refused(error):
                raise
        finally:
            stream.cancel()

    def _request(self, limit: int = 0) -> RangeRequest:
        return RangeRequest(
            key=self._next,
            range_end=self._end,
            limit=limit,
            revision=self.revision,
            keys_only=self._keys_only,
            serializable=self._serializable,
        )


async def quorum_error(channel: Channel, prefix: bytes) -> KVError | None:
    """Return the reason if the keys with a prefix can only be read with ``serializable`` now, and otherwise None.

    Raises:
        KVError: such a read would fail too, because no server can be reached, or the user is not logged in.
    """
    timeout_s = min(channel.timeout_s, TIMEOUT_S) * (_LOGIN_SHARE if channel.needs_login else _QUORUM_SHARE)
    try:
        await channel.unary(RANGE, RangeRequest(key=prefix or b"\0", count_only=True), timeout_s, require_leader=True)
    except ConnectError:
        raise
    except KVError as error:
        if not is_outage(error):
            return None  # The read itself reports a refusal, with the keys that it asks for.
        if channel.needs_login:
            advice = "a login with a password needs a quorum, so use a client certificate for stale reads"
            raise RPCError(error.code, f"{error.text}; {advice}") from error
        return error
    return None


def exceeds_memory(error: KVError) -> bool:
    """Whether a server has refused a read because of its memory limit, so that a smaller one may succeed."""
    return error.code == Code.RESOURCE_EXHAUSTED and "memory limit" in error.text


def _after(response: RangeResponse) -> bytes:
    """The smallest key that can follow a page."""
    return response.kvs[-1].key + b"\0"
