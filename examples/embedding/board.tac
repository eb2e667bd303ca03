"""A web service with an embedded member, which streams changes to its visitors as server-sent events.

Run ``twistd -noy board.tac``. Follow the changes with ``curl -N localhost:8080``, and set a key with
``curl -X PUT localhost:8080/menu -d soup``.
"""

import atexit
import json
import os
from typing import Any

from twisted.application.internet import StreamServerEndpointService
from twisted.application.service import Application
from twisted.internet import reactor
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.endpoints import serverFromString
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Site

from twistedkv import embed
from twistedkv.client import Client


class Board(Resource):
    isLeaf = True

    def __init__(self, kv: Client) -> None:
        super().__init__()
        self.kv = kv

    def render_PUT(self, request: Any) -> int:
        writing = self.kv.put(b"board" + request.path, request.content.read())
        writing.addCallbacks(lambda revision: request.finish(), request.processingFailed)
        return NOT_DONE_YET

    def render_GET(self, request: Any) -> int:
        request.setHeader("Content-Type", "text/event-stream")
        sending = Deferred.fromCoroutine(self.send_changes(request))
        sending.addErrback(lambda failure: failure.trap(CancelledError))
        request.notifyFinish().addErrback(lambda _: sending.cancel())  # the browser has disconnected
        return NOT_DONE_YET

    async def send_changes(self, request: Any) -> None:
        async with self.kv.watch(prefix="board/") as changes:
            request.write(b": watching\n\n")
            async for change in changes:
                event = {"name": change.key.decode(), "text": change.value and change.value.decode()}
                request.write(f"data: {json.dumps(event)}\n\n".encode())


def exit_process(error: object) -> None:
    atexit.register(os._exit, 1)  # twistd itself exits with status 0
    reactor.callWhenRunning(reactor.stop)


embed.use_monotonic_time(reactor)
application = Application("board")
member = embed.member(
    data_dir="board-data",
    listen_client_urls="unix://board.sock",  # opens no port; only this system user can connect
    listen_peer_urls="https://127.0.0.1:0",
)
member.when_failed().addCallback(exit_process)
member.setServiceParent(application)
web = serverFromString(reactor, "tcp:8080:interface=127.0.0.1")
StreamServerEndpointService(web, Site(Board(member.client()))).setServiceParent(application)
