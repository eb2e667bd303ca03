"""The Watch service. Passes the client's requests to its :class:`~twistedkv.server.watch.stream.WatchStream`.

Source: etcd ``server/etcdserver/api/v3rpc/watch.go``. etcd checks permissions only when a watch is created. Here a
watch also ends when the user may no longer read its range.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from twisted.internet.interfaces import IDelayedCall

from twistedkv.api.access import Identify
from twistedkv.errors import KVError
from twistedkv.pb.methods import WATCH
from twistedkv.pb.rpc_pb2 import WatchCreateRequest, WatchRequest
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.protocols.status import go_text
from twistedkv.quotas.accounts import RateLimiter, WatchCount
from twistedkv.server.watch.hub import WatchHub
from twistedkv.server.watch.stream import WatchStream
from twistedkv.state.auth.store import AuthStore

# At most this many watches per second are refused at once for exceeding a quota. Kubernetes and Patroni repeat a
# refused watch without a pause, so the member delays the other refusals.
PROMPT_REFUSALS: Final = 10
HELD_S: Final = 1.0  # A delayed request waits this long, and is then checked again.
REQUESTS_PER_TURN: Final = 200  # One read from a socket can have thousands of requests, of 20 µs each.


@dataclass(eq=False)
class WatchService:
    """Implements the Watch service."""

    hub: WatchHub
    auth: AuthStore
    identify: Identify
    # This is called with a call and a range that its user may not read.
    on_denied: Callable[[Call, bytes, bytes], None] | None = None
    count_watches: Callable[[], WatchCount] = WatchCount

    def __post_init__(self) -> None:
        self.auth.on_changed.append(self.hub.check_permissions)
        self._refusals = RateLimiter()
        self._refusals.set_limit(PROMPT_REFUSALS)

    def methods(self) -> list[ServerMethod]:
        """The methods of this service, for the method table."""
        return [ServerMethod(WATCH, self.watch)]

    def watch(self, call: Call) -> None:
        """Watch.Watch. As in etcd, events are still sent after the client has closed its side of the stream."""
        count = self.count_watches()
        stream = WatchStream(self.hub, call, partial(self._denial, call), count.add)
        clock = self.hub.reactor
        # The timer of a delayed request. Later requests wait, too, because clients match responses by their order.
        held: IDelayedCall | None = None
        requests = 0

        def create(request: WatchCreateRequest) -> None:
            nonlocal held
            denial = self._denial(call, request.key or b"\0", request.range_end)
            excess = "" if denial else self._excess(call, count)
            if excess and not self._refusals.take(clock.seconds()):
                held = clock.callLater(HELD_S, create_held, request)
            else:
                stream.create(request, denial or excess)

        def create_held(request: WatchCreateRequest) -> None:
            """Create or refuse the watch of a delayed request.

            This does not call ``create``, because two closures that refer to each other would be a reference cycle.
            """
            nonlocal held
            held = None
            denial = self._denial(call, request.key or b"\0", request.range_end)
            stream.create(request, denial or self._excess(call, count))
            resume()

        def next_turn() -> None:
            nonlocal held
            held = None
            resume()

        def on_message(message: bytes) -> None:
            nonlocal held, requests
            try:
                request = WatchRequest.FromString(message)
                match request.WhichOneof("request_union"):
                    case "create_request":
                        create(request.create_request)
                    case "cancel_request":
                        stream.cancel(request.cancel_request.watch_id)
                    case "progress_request":
                        stream.progress()
            except BaseException:
                close()  # The exception ends the call, but on_cancel is not called.
                raise
            requests += 1
            if held is None and requests % REQUESTS_PER_TURN == 0:
                held = clock.callLater(0, next_turn)
            if held is not None or not call.writable:
                call.pause()  # Accept no more requests until the client has its responses.

        def resume() -> None:
            if held is None and call.writable:
                call.resume()

        def on_writable() -> None:
            stream.unpark()
            resume()

        def close() -> None:
            if held is not None and held.active():
                held.cancel()
            stream.close()

        call.on_message = on_message
        call.on_cancel = close
        call.on_writable = on_writable

    def _excess(self, call: Call, count: WatchCount) -> str:
        """Why the caller may have no more watches; "" if it may. The stream's other watches go on."""
        try:
            count.check(self.identify(call).user)
        except KVError as error:
            return go_text(error)
        return ""

    def _denial(self, call: Call, key: bytes, range_end: bytes) -> str:
        """Why the caller may not read a range, as etcd says it in a response; "" if it may."""
        try:
            self.auth.check_read(self.identify(call), key, range_end)
        except KVError as error:
            if self.on_denied is not None:
                self.on_denied(call, key, range_end)
            return go_text(error)
        return ""
