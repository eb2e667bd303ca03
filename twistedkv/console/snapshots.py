"""Saves a snapshot as a download of the browser.

The page asks for a download, which has an address of its own. The browser opens the address and writes the response to
a file, so no part of the snapshot stays in memory. Meanwhile, the page is told how much has been sent.
"""

import secrets
from collections.abc import AsyncGenerator
from datetime import UTC, datetime
from typing import Final

from twisted.internet.task import deferLater

from twistedkv.admin.servers import get_status, newest_of
from twistedkv.client import methods
from twistedkv.client.kv.snapshots import check_unencrypted, checked_chunks
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.fanout import ask_all
from twistedkv.errors import Code, KVError, RPCError
from twistedkv.pb import rpc_pb2 as pb

PATH: Final = "snapshot/"
_REPORT_INTERVAL_S: Final = 0.5
_START_TIMEOUT_S: Final = 30.0


class SnapshotDownload:
    """A snapshot of the server with the newest data.

    Attributes:
        file_name: the name under which the browser saves the file.
        sent_bytes: how much was sent to the browser.
        total_bytes: the size of the file.
        is_over: whether the download is complete or has failed.
        error: why the download has failed.
    """

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._responses = self._read()
        self._first: pb.SnapshotResponse
        self.file_name = f"snapshot-{datetime.now(UTC):%Y%m%dT%H%M%SZ}.db"
        self.sent_bytes = 0
        self.total_bytes = 0
        self.is_over = False
        self.error: KVError | None = None

    async def start(self) -> None:
        """Wait until the server sends the snapshot.

        Raises:
            KVError: no server responds, the server refuses, or it encrypts its data.
        """
        self._first = await anext(self._responses)
        self.total_bytes = len(self._first.blob) + self._first.remaining_bytes

    async def pieces(self) -> AsyncGenerator[bytes]:
        """Yield the file. If this raises an error, the file is not complete."""
        # This error stays unless the download reaches its end.
        self.error = RPCError(Code.CANCELLED, "the browser cancelled the download")
        try:
            yield self._first.blob
            self.sent_bytes += len(self._first.blob)
            async for response in self._responses:
                if response.blob:
                    yield response.blob
                    self.sent_bytes += len(response.blob)
            self.error = None
        except KVError as error:
            self.error = error
            raise
        finally:
            self.is_over = True
            await self.close()

    async def close(self) -> None:
        """Stop reading from the server."""
        await self._responses.aclose()

    async def _read(self) -> AsyncGenerator[pb.SnapshotResponse]:
        answers, errors = await ask_all(self._channel, self._channel.known_endpoints, get_status, wait_for_ready=False)
        if not answers:
            raise errors[0][1]
        async with self._channel.only(newest_of(answers)) as server_channel:
            await check_unencrypted(server_channel)
            stream = await server_channel.stream(methods.SNAPSHOT)
            try:
                async for response in checked_chunks(stream):
                    yield response
            finally:
                stream.cancel()


class SnapshotDownloads:
    """The downloads of a session that browsers have not started yet, by the last part of their addresses."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._waiting: dict[str, SnapshotDownload] = {}

    def take(self, name: str) -> SnapshotDownload | None:
        """Start the download with this name; None if there is none. Each can be started once."""
        return self._waiting.pop(name, None)

    async def save(self) -> AsyncGenerator[object]:
        """Yield the ``url`` of a new download, and then its progress."""
        download, name = SnapshotDownload(self._channel), secrets.token_urlsafe()
        reactor = self._channel.reactor
        await download.start()
        self._waiting[name] = download
        try:
            yield {"url": PATH + name}
            until_s = reactor.seconds() + _START_TIMEOUT_S
            while name in self._waiting:
                if reactor.seconds() >= until_s:
                    raise RPCError(Code.DEADLINE_EXCEEDED, "the browser did not start the download")
                await deferLater(reactor, _REPORT_INTERVAL_S)
        finally:
            if self.take(name) is not None:
                await download.close()
        while not download.is_over:
            yield {"sent": download.sent_bytes, "of": download.total_bytes}
            await deferLater(reactor, _REPORT_INTERVAL_S)
        if download.error is not None:
            raise download.error
        yield {"sent": download.sent_bytes, "of": download.total_bytes}
