"""Guests who use the HTTP API, with a password, a token or a certificate. See :mod:`tests.simulation.actors.guests`."""

import json
from typing import Any

from tests.simulation.actors.guests import PATIENCE_S, Guest
from tests.simulation.actors.http.connection import HTTPConnection, pair_of_entry, pairs_of_key, with_status
from tests.support.members.rest import Event, Response, basic
from twistedkv.errors import Code, RPCError
from twistedkv.protocols.tls.contexts import TLSConfig

_DIRECTORY = "/kv/?prefix=k"  # A guest has no permission for the top directory.
_GET = json.dumps({"then": [{"op": "get", "key": "k0"}]}).encode()


class HTTPGuest(Guest):
    """A user who reads keys in each way that the HTTP API has. A stream is open all the while."""

    def __init__(self, world: Any, name: str, tls: TLSConfig | None) -> None:
        super().__init__(world, name, tls)
        self._stream: HTTPConnection | None = None
        self._tag = '"0"'  # of the directory

    def _leave(self) -> None:
        super()._leave()
        if self._stream is not None:
            self._stream.close()

    async def _connected(self) -> HTTPConnection:
        if self._line is None or not self._line.is_open:
            self._leave()
            line = self._line = await HTTPConnection.to_port(self.any_machine(), self._tls)
            if self._tls is None:
                line.headers = [basic(self._name, self._name)]
                if self.random.random() < 0.3:
                    await self._use_token(line)
            self._stream = await HTTPConnection.to_port(self.any_machine(), self._tls)
            self._stream.headers = line.headers
            _permitted(await self._stream.stream(_DIRECTORY, self._streamed))
        return self._line

    async def _use_token(self, line: HTTPConnection) -> None:
        login = json.dumps({"name": self._name, "password": self._name}).encode()
        password, line.headers = line.headers, []
        try:
            response = await line.ask("POST", "/v3/auth/authenticate", body=login, timeout_s=PATIENCE_S)
        finally:
            line.headers = password
        if response.status == 200:
            line.headers = [f"Authorization: Bearer {response.json['token']}"]

    async def _read(self, line: HTTPConnection) -> None:
        how = self.random.choice(["a key", "a transaction", "a directory", "a long poll", "a long poll"])
        if how == "a key":
            pairs = pairs_of_key(b"k0", _permitted(await line.ask("GET", "/kv/k0", timeout_s=PATIENCE_S)))
        elif how == "a transaction":
            response = _permitted(await line.ask("POST", "/txn", body=_GET, timeout_s=PATIENCE_S))
            pairs = [pair_of_entry(result) for result in response.json["results"] if result["exists"]]
        else:
            target = f"{_DIRECTORY}&wait=1s" if how == "a long poll" else _DIRECTORY
            response = _permitted(await line.ask("GET", target, f"If-None-Match: {self._tag}", timeout_s=PATIENCE_S))
            self._tag = response.etag
            pairs = [pair_of_entry(entry) for entry in response.json["keys"]] if response.status == 200 else []
        self.world.note("guest reads by HTTP", line.machine.member_id, self._name)
        self._check_permitted(pairs, how)

    def _streamed(self, event: Event) -> None:
        if event.name in ("put", "delete"):
            self._check_permitted([pair_of_entry(event.data)], "a stream")


def _permitted(response: Response) -> Response:
    """Return the response, or raise a KVError if it refuses the guest."""
    if response.status in (401, 403):
        raise RPCError(Code.PERMISSION_DENIED, response.json["detail"])
    return with_status(response, (200, 304, 404), "a guest")
