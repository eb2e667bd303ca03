"""Reads and changes keys of the v2 API, which has HTTP and JSON instead of gRPC."""

import json
import math
import re
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import aclosing
from http import HTTPStatus
from typing import Any, Final, NamedTuple
from urllib.parse import quote, urlencode
from uuid import uuid4

from twistedkv.cli.admin.servers import newest_server
from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.client.transport.http import FORM, HTTPClient
from twistedkv.errors import Code, KVError, RPCError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.text.printable import printable

TIMEOUT_S: Final = 60.0  # The timeout is long enough for a directory with a million keys.
# These are etcd's error codes.
KEY_NOT_FOUND: Final = 100
COMPARE_FAILED: Final = 101
NOT_FILE: Final = 102
NOT_DIRECTORY: Final = 104
KEY_EXISTS: Final = 105
_INVALID_FIELD: Final = 209
_NO_V2_USER: Final = "Insufficient credentials"  # The reason if the v2 API's own users do not permit a request.

# Go writes each byte that is not UTF-8 as this escape sequence, and a real U+FFFD unescaped.
_NOT_UTF8: Final = re.compile(rb"(?<!\\)((?:\\\\)*)\\ufffd")
_UNKNOWN: Final = "\udfff"  # That sequence is replaced by this lone surrogate, which no valid text contains.


class V2RequestError(RPCError):
    """The server refused a request; ``number`` is etcd's error code, or 0, and ``index`` is the store's index."""

    def __init__(self, text: str, number: int = 0, index: int = 0) -> None:
        super().__init__(Code.UNKNOWN, text)
        self.number, self.index = number, index


def is_text(received: str) -> bool:
    """Whether a path or value is valid UTF-8. The v2 API does not return other bytes."""
    try:
        received.encode()
    except UnicodeEncodeError:
        return False
    return True


class V2Key(NamedTuple):
    """A key or a directory of the v2 API.

    Attributes:
        path: contains lone surrogates if it is not UTF-8; the key then cannot be requested.
        value: None for a directory. Like ``path``, it may have lone surrogates.
        end_s: when it expires, as ``time.monotonic()``; 0: never.
        modified_index: the v2 index of its last change.
    """

    path: str
    value: str | None
    end_s: int = 0
    modified_index: int = 0

    @property
    def shown_path(self) -> str:
        """The path as text for the user."""
        return printable(self.path.replace(_UNKNOWN, "\ufffd").encode())


class V2Client:
    """A connection to one server, for one request at a time. It is opened again if necessary.

    Args:
        channel: provides the certificates and the user.
    """

    def __init__(self, channel: Channel, endpoint: Endpoint) -> None:
        self._endpoint = endpoint
        self._http = HTTPClient(channel, endpoint, TIMEOUT_S, is_bulk=True)
        self._fields = channel.login_fields

    async def lists_hidden(self) -> bool:
        """Whether the server lists hidden keys on request. etcd ignores the parameter, even if its value is invalid."""
        try:
            await self.request("GET", "/v2/keys/?hidden=invalid")
        except V2RequestError as error:
            if error.number != _INVALID_FIELD:
                raise
            return True
        return False

    async def keys(self, top: str) -> AsyncIterator[V2Key]:
        """A key, or all keys below a directory. Other directories are only included if they are empty.

        Directories are read one by one, so that the server is not busy for long. Hidden keys are included if the
        server lists them.
        """
        directories = [V2Key(top, None)]
        while directories:
            directory = directories.pop()
            try:
                found, children = await self._read(directory)
            except V2RequestError as error:
                if error.number == KEY_NOT_FOUND and directory.path != top:
                    continue  # The directory was deleted in the meantime.
                raise
            if found.value is not None or not (children or found.path == "/"):
                yield found
            below = []
            for child in sorted(children, key=lambda child: child.path):
                if child.value is None and is_text(child.path):
                    below.append(child)
                else:
                    yield child
            directories += reversed(below)

    async def get(self, path: str) -> V2Key | None:
        """A key or directory; None if there is none."""
        try:
            return (await self._read(V2Key(path, None)))[0]
        except V2RequestError as error:
            if error.number == KEY_NOT_FOUND:
                return None
            raise

    async def index(self) -> int:
        """The index of the last change. Only errors have it in their body, so this reads a key that does not exist."""
        try:
            await self.request("GET", f"/v2/keys/_{uuid4()}")
        except V2RequestError as error:
            if error.number != KEY_NOT_FOUND:
                raise
            return error.index
        raise V2RequestError(f"{self._endpoint} does not report its v2 index")

    async def top_keys(self) -> Sequence[V2Key]:
        """The keys and directories in the root directory."""
        return (await self._read(V2Key("/", None)))[1]

    async def set(self, path: str, value: bytes, end_s: int, seen_index: int) -> None:
        """Create a key, or replace its value and expiry, if its ``modified_index`` is ``seen_index``; 0 for no key."""
        form: dict[str, bytes | int] = {"value": value}
        form |= {"prevIndex": seen_index} if seen_index else {"prevExist": b"false"}
        if end_s:
            form["ttl"] = max(1, math.ceil(end_s - time.monotonic()))
        await self.request("PUT", f"/v2/keys{quote(path)}", urlencode(form))

    async def delete(self, path: str) -> None:
        """Delete a key, or a directory with all its keys. Does nothing if it does not exist."""
        try:
            await self.request("DELETE", f"/v2/keys{quote(path)}?recursive=true")
        except V2RequestError as error:
            if error.number != KEY_NOT_FOUND:
                raise

    async def request(self, method: str, target: str, form: str = "") -> Mapping[str, Any]:
        """Send a request and return the JSON object of the response, if there is one.

        Raises:
            V2RequestError: the server refused it.
            RPCError: the server does not answer.
        """
        fields = self._fields | FORM if form else self._fields
        status, body, _, _ = await self._http.request(method, target, form.encode(), fields)
        try:
            found = json.loads(_NOT_UTF8.sub(rb"\1\\udfff", body)) if body.strip() else {}
        except ValueError:
            found = None
        if not isinstance(found, dict):
            if status == HTTPStatus.NOT_FOUND:
                text = f"{self._endpoint} has no v2 API: --enable-v2 is off, or this is etcd 3.6 or later"
                raise V2RequestError(text)
            raise V2RequestError(f"{self._endpoint} responds with status {status}")
        if status >= HTTPStatus.BAD_REQUEST:
            text = str(found.get("message", status)) + (f": {found['cause']}" if found.get("cause") else "")
            if status == HTTPStatus.UNAUTHORIZED and text.endswith(_NO_V2_USER):
                if fields.get("Authorization", "").startswith("Bearer "):  # Those users have no tokens.
                    self._fields = {}
                    return await self.request(method, target, form)
                text += "; add --user NAME:PASSWORD for a user of the v2 API"
            raise V2RequestError(text, found.get("errorCode", 0), found.get("index", 0))
        return found

    async def aclose(self) -> None:
        """Close the connection."""
        await self._http.close()

    async def _read(self, asked: V2Key) -> tuple[V2Key, list[V2Key]]:
        """A key or directory, and its children. They expire with the directory at the latest."""
        node = (await self.request("GET", f"/v2/keys{quote(asked.path)}?hidden=true"))["node"]
        found = _key_of(node, asked.end_s)
        return found, [_key_of(child, found.end_s) for child in node.get("nodes") or ()]


async def current_endpoint(channel: Channel) -> Endpoint:
    """The server with the newest data, once it has applied all changes so far.

    A v2 request with ``quorum`` has the same effect, but adds an entry to the log of etcd, and members of etcd 3.6 and
    later crash on it.
    """
    endpoint = await newest_server(channel)
    async with channel.only(endpoint) as server_channel:
        await server_channel.unary(methods.MEMBER_LIST, pb.MemberListRequest(linearizable=True))
    return endpoint


async def has_v2_keys(channel: Channel, endpoint: Endpoint) -> bool:
    """Whether a server has keys of the v2 API, or lists them only for that API's own users."""
    async with aclosing(V2Client(channel, endpoint)) as client:
        try:
            return bool(await client.top_keys())
        except KVError as error:
            return _NO_V2_USER in error.text


def _key_of(node: Mapping[str, Any], latest_s: int) -> V2Key:
    """Decode a node of a response. ``latest_s`` is when its directory expires, or 0."""
    ttl_s = node.get("ttl", 0)
    ends_s = [end_s for end_s in (math.ceil(time.monotonic()) + ttl_s if ttl_s else 0, latest_s) if end_s]
    value = None if node.get("dir") else node.get("value", "")
    return V2Key(node.get("key", "/"), value, min(ends_s, default=0), node.get("modifiedIndex", 0))
