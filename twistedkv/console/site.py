"""Answers the browser's requests below ``/ui/``.

Every request but those for the page's files needs the cookie of a session. Browsers send a cookie to all ports of a
host, so the port is part of the cookie's name. Pages from other origins cannot use the cookie: browsers report the
origin of a request, and another origin can only send :data:`PROOF` after a CORS preflight request, which is refused.
"""

from collections.abc import Awaitable, Callable, Coroutine, Set
from contextlib import aclosing
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qs, unquote

import orjson
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from twistedkv.api.http.gateway import error_response
from twistedkv.api.rest.origins import is_foreign
from twistedkv.console.actions.routes import ACTIONS, STREAMS, Action, Stream
from twistedkv.console.files import INDEX, StaticFile, find_file, security_fields
from twistedkv.console.forwarding import METHODS, forward
from twistedkv.console.outages import describe_error, describe_failure
from twistedkv.console.sessions import ConsoleLogin, ConsoleSession, LoginMethod, SessionStore, SignedOutError
from twistedkv.console.snapshots import PATH as SNAPSHOTS
from twistedkv.console.snapshots import SnapshotDownload
from twistedkv.errors import Code, KVError
from twistedkv.protocols.http import (
    NO_FIELDS,
    PAGE_NOT_FOUND,
    CompleteResponse,
    DateField,
    FixedHandler,
    HeaderFields,
    RequestHandler,
    RequestHead,
    ResponseWriter,
    Route,
    error_text,
    field_of,
)
from twistedkv.protocols.rpc import CallPeer
from twistedkv.protocols.status import LogFailure, for_client
from twistedkv.scheduling.periodic import PeriodicCall

PATH: Final = "/ui/"
PROOF: Final = "x-twistedkv-console"  # The page sends this header field with each request.
USER: Final = "x-twistedkv-user"  # The user for whom the page was loaded, percent-encoded.

_JSON: Final = HeaderFields(
    [(b"Content-Type", b"application/json"), (b"Cache-Control", b"no-store"), *security_fields()]
)
_LINES: Final = HeaderFields([(b"Content-Type", b"application/x-ndjson"), (b"Cache-Control", b"no-store")])
_MAX_BYTES: Final = 64 << 20  # The limit for a request. The cluster has its own limit, which is usually lower.
_MAX_SIGNED_OUT_BYTES: Final = 65536  # The limit for a request without a session.
_MAX_DISCARDED_BYTES: Final = 65536
_KEEPALIVE_S: Final = 15.0  # Proxies end a response that is silent for too long; nginx does so after 60 s.
_SIGNED_OUT: Final = error_response(SignedOutError.code, SignedOutError.text)
_FOREIGN: Final = error_response(Code.PERMISSION_DENIED, "the request comes from another page")
_UNKNOWN_TOKEN: Final = error_text(
    403, "This address has expired. Open the latest address that `tkv ui` printed, or run `tkv ui` again."
)
_UNKNOWN_HOST: Final = error_text(421, "Open the address that `tkv ui` printed.")


class ConsoleSite:
    """The :class:`~twistedkv.protocols.http.Site` of the console.

    Args:
        login: lets browsers sign in without a token; None if there is no other way.
        hosts: the names by which browsers may call this server, against DNS rebinding; None allows all. The port may
            differ, because a user may forward another one.
        wall_s: returns the wall-clock time in seconds since 1970.
    """

    def __init__(
        self,
        sessions: SessionStore,
        wall_s: Callable[[], float],
        log_failure: LogFailure,
        hosts: Set[str] | None = None,
        login: ConsoleLogin | None = None,
    ) -> None:
        self.sessions = sessions
        self.log_failure = log_failure
        self.login = login
        self._hosts = hosts
        self.date = DateField(wall_s).value

    def find(self, head: RequestHead, secure: bool) -> Route:
        """The route for a request. Routes are cached, so the handlers check the session."""
        path, _, query = head.target.partition("?")
        if self._hosts is not None and head.host.partition(":")[0] not in self._hosts:
            return _bodiless(FixedHandler(_UNKNOWN_HOST))
        if path in ("/", "/ui"):
            return _bodiless(
                FixedHandler(CompleteResponse(302, HeaderFields([(b"Location", PATH.encode("ascii"))]), b""))
            )
        if not path.startswith(PATH):
            return _bodiless(FixedHandler(PAGE_NOT_FOUND))
        name = path.removeprefix(PATH)
        if head.method in ("GET", "HEAD"):
            if head.method == "GET":  # A HEAD request must not use up a token or a snapshot.
                if not name and (token := parse_qs(query).get("token")):
                    return _bodiless(_Admission(self, token[0], head, secure))
                if name.startswith(SNAPSHOTS):
                    return _bodiless(_Download(self, name.removeprefix(SNAPSHOTS), head))
            file = find_file(name or INDEX)
            return _bodiless(FixedHandler(PAGE_NOT_FOUND) if file is None else _sent_file(file, head))
        if head.method != "POST":
            return _bodiless(FixedHandler(PAGE_NOT_FOUND))
        if not field_of(head.fields, PROOF) or is_foreign(head.host, head.fields):
            return _bodiless(FixedHandler(_FOREIGN))
        request = _PageRequest(self, name, head, secure)
        if _cookie_of(head) in self.sessions:
            return Route(request, NO_FIELDS, _MAX_BYTES, _too_long)
        # Large requests without a session would take up memory before they can be refused.
        return Route(request, NO_FIELDS, _MAX_SIGNED_OUT_BYTES, lambda _: _SIGNED_OUT)


class _Admission(NamedTuple):
    """Exchanges the token in the URL for a cookie."""

    site: ConsoleSite
    token: str
    head: RequestHead
    secure: bool

    def serve(self, body: bytes, peer: CallPeer, writer: ResponseWriter) -> None:
        sessions = self.site.sessions
        fields = [(b"Location", PATH.encode("ascii")), *security_fields()]
        secret = sessions.admit(self.token)
        if secret is not None:
            fields.append(_set_cookie(_cookie_name(self.head), secret, self.secure))
        elif sessions.find(_cookie_of(self.head), peer) is None:  # Some browsers open an address twice.
            writer.respond(_UNKNOWN_TOKEN)
            return
        writer.respond(CompleteResponse(303, HeaderFields(fields), b""))


class _PageRequest(NamedTuple):
    """A request of the page's scripts: ``v3/…`` is etcd's API, and the rest are actions and streams."""

    site: ConsoleSite
    name: str
    head: RequestHead
    secure: bool

    def serve(self, body: bytes, peer: CallPeer, writer: ResponseWriter) -> Callable[[], None] | None:
        secret = _cookie_of(self.head)
        if self.name == "login-method":
            login = self.site.login
            needed = LoginMethod.TOKEN if login is None else login.needs(peer)
            writer.respond(CompleteResponse(200, _JSON, orjson.dumps({"method": needed.value})))
            return None
        if self.name == "login" and self.site.login is not None:
            return self._run(self._log_in(self.site.login, body, peer, writer), writer)
        session = self.site.sessions.find(secret, peer)
        if self.name == "logout":
            self.site.sessions.end(secret)
            writer.respond(CompleteResponse(200, _JSON, b"{}"))
            return None
        if session is None or not _is_meant_for(session, self.head):
            writer.respond(_SIGNED_OUT)
            return None
        if method := METHODS.get(self.name):
            return self._run(_respond(forward(session, method, body), session, writer), writer)
        action, stream = ACTIONS.get(self.name), STREAMS.get(self.name)
        if action is None and stream is None:
            writer.respond(error_response(Code.NOT_FOUND, f"this server's console has no {self.name}"))
            return None
        try:
            parameters = orjson.loads(body or b"{}")
        except orjson.JSONDecodeError as error:
            writer.respond(error_response(Code.INVALID_ARGUMENT, str(error)))
            return None
        if not isinstance(parameters, dict):
            writer.respond(error_response(Code.INVALID_ARGUMENT, "expected an object"))
            return None
        if action is not None:
            work = _respond(_act(action, session, parameters), session, writer)
        else:
            assert stream is not None
            work = _send_lines(stream, session, parameters, writer)
        return self._run(work, writer)

    def _run(self, work: Coroutine[Any, Any, None], writer: ResponseWriter) -> Callable[[], None]:
        running = Deferred.fromCoroutine(work)
        running.addErrback(self._failed, writer)
        return running.cancel

    async def _log_in(self, login: ConsoleLogin, body: bytes, peer: CallPeer, writer: ResponseWriter) -> None:
        """Exchange a user and password for a cookie."""
        try:
            given = orjson.loads(body)
            user, password = str(given.get("user", "")), str(given.get("password", ""))
        except ValueError, AttributeError:
            writer.respond(error_response(Code.INVALID_ARGUMENT, "expected an object with user and password"))
            return
        try:
            session = await login.admit(peer, user, password)
        except KVError as error:
            writer.respond(error_response(error.code, describe_error(error)))
            return
        sessions = self.site.sessions
        sessions.end(_cookie_of(self.head))  # The new cookie replaces the old one.
        # A proxy may use TLS for the browser but not for us.
        secure = self.secure or field_of(self.head.fields, "origin").startswith("https://")
        cookie = _set_cookie(_cookie_name(self.head), sessions.add(session), secure)
        writer.respond(CompleteResponse(200, HeaderFields([*_JSON.pairs, cookie]), b"{}"))

    def _failed(self, failure: Failure, writer: ResponseWriter) -> None:
        if failure.check(CancelledError) is None:
            assert failure.value is not None
            self.site.log_failure(failure.value, PATH + self.name)
            text = for_client(failure.value).text
            if self.name in STREAMS:
                _end_with_error(writer, Code.INTERNAL, text)
            else:
                writer.respond(error_response(Code.INTERNAL, text))


class _Download(NamedTuple):
    """Sends a snapshot that the page has asked for. The name in its address is a secret."""

    site: ConsoleSite
    name: str
    head: RequestHead

    def serve(self, body: bytes, peer: CallPeer, writer: ResponseWriter) -> Callable[[], None] | None:
        session = self.site.sessions.find(_cookie_of(self.head), peer)
        download = session.snapshots.take(self.name) if session is not None else None
        if download is None:
            writer.respond(PAGE_NOT_FOUND)
            return None
        running = Deferred.fromCoroutine(_send_file(download, writer))
        running.addErrback(self._failed, writer)
        return running.cancel

    def _failed(self, failure: Failure, writer: ResponseWriter) -> None:
        """Cut the response off, so that the browser does not save it as a complete file."""
        writer.abort()
        if failure.check(CancelledError, KVError) is None:
            assert failure.value is not None
            self.site.log_failure(failure.value, PATH + SNAPSHOTS)


async def _act(action: Action, session: ConsoleSession, parameters: Any) -> bytes:
    return orjson.dumps(await action(session, parameters))


async def _respond(work: Awaitable[bytes], session: ConsoleSession, writer: ResponseWriter) -> None:
    """Send the JSON that ``work`` returns, or its error."""
    try:
        response = CompleteResponse(200, _JSON, await work)
    except KVError as error:
        response = error_response(*await _status_of(session, error))
    writer.respond(response)


async def _send_lines(stream: Stream, session: ConsoleSession, parameters: Any, writer: ResponseWriter) -> None:
    """Send each value as a line of JSON, which may begin with spaces. An error is the last line."""
    writer.begin(_LINES)

    def send_space() -> None:
        if writer.writable:
            writer.write(b" ")

    keepalive = PeriodicCall(session.channel.reactor, _KEEPALIVE_S, send_space)
    keepalive.startService()
    try:
        async with aclosing(stream(session, parameters)) as values:
            async for value in values:
                writer.write(orjson.dumps(value) + b"\n")
                if not writer.writable:
                    await _when_writable(writer)
    except KVError as error:
        _end_with_error(writer, *await _status_of(session, error))
    finally:
        keepalive.stopService()
    writer.end()


async def _status_of(session: ConsoleSession, error: KVError) -> tuple[int, str]:
    explained = session.explain(error)
    return explained.code, await describe_failure(session.channel, explained)


def _end_with_error(writer: ResponseWriter, code: int, text: str) -> None:
    writer.write(orjson.dumps({"error": text, "code": code}) + b"\n")
    writer.end()


async def _send_file(download: SnapshotDownload, writer: ResponseWriter) -> None:
    disposition = f'attachment; filename="{download.file_name}"'.encode("ascii")
    kind = (b"Content-Type", b"application/octet-stream")
    writer.begin(HeaderFields([kind, (b"Content-Disposition", disposition), (b"Cache-Control", b"no-store")]))
    async with aclosing(download.pieces()) as pieces:
        async for chunk in pieces:
            writer.write(chunk)
            if not writer.writable:
                await _when_writable(writer)
    writer.end()


def _when_writable(writer: ResponseWriter) -> Deferred[None]:
    waiting: Deferred[None] = Deferred()

    def resume() -> None:
        writer.on_writable = None
        waiting.callback(None)

    writer.on_writable = resume
    return waiting


def _sent_file(file: StaticFile, head: RequestHead) -> RequestHandler:
    if file.tag in field_of(head.fields, "if-none-match"):  # A proxy may have added "W/".
        return FixedHandler(CompleteResponse(304, file.fields, b""))
    return FixedHandler(CompleteResponse(200, file.fields, file.body))


def _is_meant_for(session: ConsoleSession, head: RequestHead) -> bool:
    """Whether the page belongs to the session's user. Tabs share the cookie, and anybody may sign in on another one."""
    return all(unquote(value) == session.user for name, value in head.fields if name == USER)


def _cookie_name(head: RequestHead) -> str:
    port = head.host.rpartition(":")[2]
    return f"twistedkv-console-{port if port.isdecimal() else ''}"


def _cookie_of(head: RequestHead) -> str:
    """The secret that the browser has sent; empty without a cookie."""
    wanted = _cookie_name(head)
    # HTTP/2 may send several cookie fields (RFC 9113 §8.2.3).
    fields = [value for name, value in head.fields if name == "cookie"]
    for cookie in ";".join(fields).split(";"):
        name, _, secret = cookie.strip().partition("=")
        if name == wanted:
            return secret
    return ""


def _set_cookie(name: str, secret: str, secure: bool) -> tuple[bytes, bytes]:
    value = f"{name}={secret}; Path={PATH}; HttpOnly; SameSite=Strict{'; Secure' if secure else ''}"
    return b"Set-Cookie", value.encode("ascii")


def _too_long(length: int) -> CompleteResponse:
    return error_response(Code.RESOURCE_EXHAUSTED, f"the request has {length} bytes; the limit is {_MAX_BYTES}")


def _bodiless(handler: RequestHandler) -> Route:
    return Route(handler, NO_FIELDS, _MAX_DISCARDED_BYTES, None)
