"""Checks on a real reactor, against servers that behave well and badly."""

import asyncio
import contextlib
import errno
import os
import select
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from functools import wraps
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer
from tempfile import TemporaryDirectory
from typing import Any, cast

import grpc
from twisted.internet import reactor  # noqa: TID251 - that of trial
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.logger import globalLogPublisher
from twisted.trial.unittest import TestCase

from tests import ROOT
from tests.support.logs import logged_warnings
from tests.support.security.certificates import authority, signed_pair
from tests.support.servers.launchers.processes import HANG_S
from twistedkv.client.asyncioreactor import LoopReactor
from twistedkv.client.discovery.checks import Check, HealthMonitor, runners
from twistedkv.client.discovery.checks.httpprobe import MAX_REDIRECTS
from twistedkv.client.discovery.statuses import CheckResult
from twistedkv.pb.health_pb2 import HealthCheckRequest, HealthCheckResponse

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


def deferred(test: Callable[[Any], Coroutine[Any, Any, None]]) -> Callable[[Any], Deferred[None]]:
    return wraps(test)(lambda self: Deferred.fromCoroutine(test(self)))


class ProbeCase(TestCase):
    timeout = 2 * HANG_S

    def setUp(self) -> None:
        self.reactor: Any = reactor
        self.directory = Path(self.keep(TemporaryDirectory()))
        self.requests: list[bytes] = []
        self.patch(runners, "_SHARED", {})  # or the limits of an earlier test could still apply

    def keep(self, manager: Any) -> Any:
        self.addCleanup(manager.__exit__, None, None, None)
        return manager.__enter__()

    def serve(self, answer: Callable[[socket.socket], object], context: ssl.SSLContext | None = None) -> str:
        requests = self.requests

        class Answering(StreamRequestHandler):
            def handle(self) -> None:
                with contextlib.suppress(OSError):
                    requests.append(self.connection.recv(65536))
                    answer(self.connection)

        server = ThreadingTCPServer(("127.0.0.1", 0), Answering)
        server.daemon_threads = True
        if context:
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return f"127.0.0.1:{server.server_address[1]}"

    def answering(self, data: bytes = OK, context: ssl.SSLContext | None = None) -> str:
        return self.serve(lambda connection: connection.sendall(data), context)

    def silent(self) -> str:
        return f"127.0.0.1:{self.keep(socket.create_server(('127.0.0.1', 0))).getsockname()[1]}"

    def follow(self, check: Check, changed: Callable[[CheckResult], object] = lambda _: None) -> HealthMonitor:
        health = HealthMonitor(check, self.reactor, "web", False)
        following = Deferred.fromCoroutine(health.follow(lambda: cast(None, changed(health.result))))
        self.addCleanup(following.addErrback(lambda failure: failure.trap(CancelledError)).cancel)
        return health

    async def first(self, target: str, timeout_s: float = HANG_S, **options: Any) -> tuple[bool, str]:
        results: list[CheckResult] = []
        self.follow(Check(target, interval_s=3600, timeout_s=timeout_s, **options), results.append)
        await self.until(lambda: results)
        return results[0].is_passing, results[0].output

    async def fails(self, fact: str, target: str, **options: Any) -> None:
        is_passing, output = await self.first(target, **options)
        self.assertFalse(is_passing, output)
        self.assertIn(fact, output)

    async def until(self, condition: Callable[[], object]) -> None:
        end_s = time.monotonic() + HANG_S
        while not condition():
            self.assertLess(time.monotonic(), end_s)
            await deferLater(self.reactor, 0.01)


class HttpTests(ProbeCase):
    @deferred
    async def test_output_has_status_and_body_but_no_secrets(self) -> None:
        """The output has the status and the body, but no secret that was sent, even if the server repeats it."""
        address = self.serve(lambda to: to.sendall(b"HTTP/1.0 401 No\r\n\r\n" + self.requests[-1]))
        headers = {"X-Token": "secret-a", "host": "web.example", "user-agent": "me"}
        is_passing, output = await self.first(f"http://{address}/up?key=secret-b", headers=headers)
        self.assertEqual((is_passing, output.splitlines()[0]), (False, "HTTP/1.0 401 No: GET /up?*** HTTP/1.1"))
        self.assertNotIn("secret", output)
        lines = self.requests[0].lower().splitlines()
        self.assertEqual(
            [each for each in lines if each.startswith((b"get", b"host", b"x-", b"user"))],
            [b"get /up?key=secret-b http/1.1", b"host: web.example", b"x-token: secret-a", b"user-agent: me"],
        )

    @deferred
    async def test_bodies(self) -> None:
        """The status decides, even if the body never ends."""

        def endless(connection: socket.socket) -> None:
            connection.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            while True:
                connection.sendall(b"x" * 65536)

        def stalled(connection: socket.socket) -> None:
            connection.sendall(OK[:-1])
            connection.recv(1)

        self.assertEqual(await self.first(f"http://{self.serve(endless)}"), (True, "HTTP/1.1 200 OK: " + "x" * 1007))
        health = self.follow(Check(f"http://{self.serve(stalled)}", interval_s=0.02, timeout_s=0.1))
        await self.until(lambda: health.result == CheckResult("http", True, "HTTP/1.1 200 OK: o"))

    @deferred
    async def test_answer_before_the_request(self) -> None:
        """A server may answer and close the connection without reading, as one made with netcat does."""
        listener, results = self.keep(socket.create_server(("127.0.0.1", 0))), list[CheckResult]()
        listener.settimeout(HANG_S)

        def answer() -> None:
            with listener.accept()[0] as connection:
                connection.sendall(OK)

        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        self.follow(Check(url, interval_s=3600, timeout_s=HANG_S), results.append)
        self.reactor.callLater(0, answer)  # after the check has begun to connect, and before it sends
        await self.until(lambda: results)
        self.assertEqual(results[0].output, "HTTP/1.1 200 OK: ok")

    @deferred
    async def test_failures(self) -> None:
        """Each says what has happened."""
        await self.fails("closed", f"http://{self.answering(b'')}")
        await self.fails("not HTTP", f"http://{self.answering(b'SSH-2.0')}")
        await self.fails("0.05 s", f"http://{self.silent()}", timeout_s=0.05)
        await self.fails("http://", f"https://{self.answering()}", verify=False)
        closed = self.keep(socket.socket())
        closed.bind(("127.0.0.1", 0))
        await self.fails("refused", f"http://127.0.0.1:{closed.getsockname()[1]}")

    @deferred
    async def test_tls(self) -> None:
        """The certificate must be for the header Host, and a new CA file applies without a restart."""
        ca, other = authority(self.directory / "ca"), authority(self.directory / "other")
        pair, context = signed_pair(ca, self.directory / "pair", "web.example"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(pair.certificate, pair.key)
        asked: list[str | None] = []
        context.sni_callback = lambda _, name, __: asked.append(name)
        url, host = f"https://{self.answering(context=context)}", {"Host": "web.example:443"}
        await self.fails("mismatch", url, verify=ca.certificate)
        health = self.follow(Check(url, interval_s=0.05, timeout_s=HANG_S, verify=other.certificate, headers=host))
        await self.until(lambda: "verify failed" in health.result.output)
        Path(ca.certificate).replace(other.certificate)
        await self.until(lambda: health.result.is_passing)
        self.assertEqual(asked[-1], "web.example")

    @deferred
    async def test_redirect_to_another_host_is_not_followed(self) -> None:
        """A redirect to another host passes and is not followed, so the headers reach no other server, nor a proxy."""
        other = self.answering().replace("127.0.0.1", "127.1")  # another name for it
        self.patch(os, "environ", {**os.environ, "http_proxy": f"http://{other}", "no_proxy": ""})
        address = self.answering(f"HTTP/1.1 302 Found\r\nLocation: http://{other}/\r\n\r\n".encode())
        is_passing, output = await self.first(f"http://{address}")
        self.assertEqual((is_passing, "302" in output, len(self.requests)), (True, True, 1))

    def redirecting(self, location: str, status: int = 301, last: bytes = OK) -> str:
        """The URL of a page that redirects. All other pages of its server answer with ``last``."""

        def answer(connection: socket.socket) -> None:
            moved = f"HTTP/1.1 {status} Moved\r\nLOCATION: {location.format(port=connection.getsockname()[1])}\r\n\r\n"
            connection.sendall(moved.encode() if self.requests[-1].startswith(b"GET /a/up ") else last)

        return f"http://{self.serve(answer)}/a/up"

    @deferred
    async def test_redirect_on_the_same_server_is_followed(self) -> None:
        """A redirect on the same server is followed with the same headers, however its location is written.

        The last response decides.
        """
        headers = {"Host": "Web.example", "X-Token": "a"}
        for status, location, path in (
            (301, "/a/Up/", "/a/Up/"),
            (302, "../b?c=d#e", "/b?c=d"),
            (303, "http://127.0.0.1:{port}/b", "/b"),
            (303, "http://localhost:{port}/b", "/b"),
            (307, "http://web.example/b", "/b"),
            (302, "/b?" + "c" * 20_000, "/b?" + "c" * 20_000),
            (308, "//web.example:{port}/ü b", "/%C3%BC%20b"),
        ):
            await self.fails("503", self.redirecting(location, status, b"HTTP/1.1 503 No\r\n\r\n"), headers=headers)
            self.assertEqual((self.requests[-1].split()[1].decode(), b"X-Token" in self.requests[-1]), (path, True))
        self.assertEqual(await self.first(self.redirecting("/b")), (True, "HTTP/1.1 200 OK: ok"))

    @deferred
    async def test_redirect_to_another_port_is_followed(self) -> None:
        """A redirect to another port is followed without the headers, unless it leads to TLS.

        For TLS, the check's CA applies.
        """
        ca = authority(self.directory / "ca")
        pair, context = signed_pair(ca, self.directory / "pair", "127.0.0.1"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(pair.certificate, pair.key)
        secure = f"https://{self.answering(context=context)}"
        for location in (f"http://{self.answering()}", secure):
            result = await self.first(self.redirecting(location), headers={"X-Token": "a"}, verify=ca.certificate)
            self.assertEqual(result, (True, "HTTP/1.1 200 OK: ok"))
            self.assertEqual(b"X-Token" in self.requests[-1], location == secure)
        await self.fails("verify failed", self.redirecting(secure))

    @deferred
    async def test_redirect_without_an_end(self) -> None:
        """A loop, an invalid URL and a server that does not answer are failures."""
        await self.fails(str(MAX_REDIRECTS), self.redirecting("/a/up"))
        self.assertEqual(len(self.requests), MAX_REDIRECTS + 1)
        await self.fails("redirect to port 1:", self.redirecting("https://127.0.0.1:1/"))
        await self.fails("URL", self.redirecting("http://127.0.0.1:port/"))
        await self.fails("0.2 s", self.redirecting(f"http://{self.silent()}"), timeout_s=0.2)

    @deferred
    async def test_all_addresses(self) -> None:
        """A name passes although its first address refuses, and its second one drops all packets."""
        port = int(self.answering().partition(":")[2])
        self.keep(socket.create_server(("127.0.0.3", port), backlog=0))
        self.keep(socket.create_connection(("127.0.0.3", port)))  # fills the backlog
        found = [(socket.AF_INET, 0, 0, "", (f"127.0.0.{last}", 0)) for last in (2, 3, 1)]
        self.patch(socket, "getaddrinfo", lambda *_, **__: found)
        health = self.follow(Check(f"http://web.example:{port}", interval_s=0.02, timeout_s=0.2))
        await self.until(lambda: health.result.is_passing)

    @deferred
    async def test_header_names_keep_their_case(self) -> None:
        """The names of headers are sent as they were given."""
        await self.first(f"http://{self.answering()}", headers={"X-API-KEY": "a", "x_lower": "b"})
        self.assertIn(b"\r\nX-API-KEY: a\r\nx_lower: b\r\n", self.requests[0])

    @deferred
    async def test_tls_failure_is_logged_once(self) -> None:
        """The TLS layer adds no line of its own to each failed check."""
        events: list[Any] = []
        globalLogPublisher.addObserver(events.append)
        self.addCleanup(globalLogPublisher.removeObserver, events.append)
        await self.fails("http://", f"https://{self.answering()}", verify=False)
        self.assertEqual([event["log_level"].name for event in events if "tls" in event["log_namespace"]], [])

    def test_run_on_the_thread_of_blocking_clients(self) -> None:
        """A coroutine that a blocking client runs may call ``Check.run``, which otherwise waits for that thread."""
        program = (
            "import sys; from twistedkv.client import Check; from twistedkv.client.loopthread import LoopThread\n"
            "print(LoopThread.current().run(lambda: [Check(target).run() for target in sys.argv[1:]]))"
        )
        command = [sys.executable, "-c", program, f"http://{self.answering()}", "true"]
        self.assertEqual(subprocess.check_output(command, cwd=ROOT, timeout=HANG_S), b"[True, True]\n")

    def test_asyncio(self) -> None:
        """Checks also run on asyncio's loop."""

        async def main() -> None:
            self.reactor, results = LoopReactor(), asyncio.Queue[CheckResult]()
            for target in (f"http://{self.answering()}", "echo ok"):
                self.follow(Check(target, interval_s=3600, timeout_s=HANG_S), results.put_nowait)
                self.assertIn(": ok", (await results.get()).output)
            self.reactor.close()

        asyncio.run(asyncio.wait_for(main(), HANG_S))


class ManyChecksTests(ProbeCase):
    @deferred
    async def test_hanging_targets_block_no_other_check(self) -> None:
        """Checks of hanging targets need no threads, and do not keep another check from running."""
        threads = threading.active_count()
        for _ in range(200):
            self.follow(Check(f"http://{self.silent()}", timeout_s=3600))
        self.assertLessEqual(threading.active_count(), threads)
        self.assertEqual(await self.first(f"tcp://{self.silent()}"), (True, "connected"))

    @deferred
    async def test_one_server(self) -> None:
        """Checks of one server do not all connect at once, so a backlog of five is enough."""
        self.patch(runners, "_NEW_S", HANG_S)
        listener = self.keep(socket.create_server(("127.0.0.1", 0), backlog=50))
        listener.setblocking(False)
        check = Check(f"http://127.0.0.1:{listener.getsockname()[1]}", interval_s=3600, timeout_s=HANG_S)
        healths, most = [self.follow(check) for _ in range(40)], [0]

        def answer_all() -> bool:
            count = 0
            with contextlib.suppress(BlockingIOError):
                while True:
                    self.keep(listener.accept()[0]).sendall(OK)
                    count += 1
            most.append(count)
            return all(each.result.is_passing for each in healths)

        await self.until(answer_all)
        self.assertLessEqual(max(most), 5)

    @deferred
    async def test_busy_process(self) -> None:
        """An answer counts although this process was too busy to read it in time."""
        busy, answered, results = threading.Event(), threading.Event(), list[CheckResult]()
        address = self.serve(lambda connection: (busy.wait(HANG_S), connection.sendall(OK), answered.set()))
        self.follow(Check(f"http://{address}", interval_s=3600, timeout_s=0.1), results.append)
        await self.until(lambda: self.requests)
        busy.set()
        answered.wait(HANG_S)
        time.sleep(0.2)  # noqa: TID251 - this is the busy process
        await self.until(lambda: results)
        self.assertTrue(results[0].is_passing)

    @deferred
    async def test_no_descriptors(self) -> None:
        """The verdict stays while this process cannot open a socket or a pipe, and one warning says so."""
        warnings, refusals = logged_warnings(self), list[None]()

        def refuse(*_: object) -> None:
            refusals.append(None)
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

        targets = (f"tcp://{self.silent()}", "true")
        healths = [self.follow(Check(each, interval_s=0.02, timeout_s=HANG_S, failures=1)) for each in targets]
        await self.until(lambda: all(each.result.is_passing for each in healths))
        await deferLater(self.reactor, 0)  # trial's reactor needs a pipe in order to start
        self.patch(socket, "socket", refuse)
        self.patch(os, "pipe", refuse)
        await self.until(lambda: len(warnings) >= 2 and len(refusals) > 10)
        self.assertEqual(([each.result.is_passing for each in healths], len(warnings)), ([True, True], 2))


class CommandTests(ProbeCase):
    @deferred
    async def test_output_has_status_and_both_streams(self) -> None:
        """The output has the exit status and both streams.

        Neither much output nor a child in the background holds up the check.
        """
        self.assertEqual(await self.first("echo a; echo b >/dev/stderr; exit 3"), (False, "exit status 3: a\nb"))
        self.assertEqual(await self.first("kill -9 $$"), (False, "killed by signal 9"))
        is_passing, output = await self.first("yes | head -c 5000000")
        self.assertEqual((is_passing, len(output)), (True, 1024))
        self.assertTrue((await self.first("(while echo; do sleep 0.1; done) &"))[0])

    @deferred
    async def test_command_line_is_hidden(self) -> None:
        """The command line is not shown in the output, even if the shell repeats it."""
        self.assertEqual(await self.first("tr '\\0' ' ' </proc/$$/cmdline"), (True, "exit status 0: /bin/sh -c ***"))

    @deferred
    async def test_few_at_a_time(self) -> None:
        """The others wait, and then run."""
        self.patch(runners, "MAX_COMMANDS", 2)
        self.patch(runners, "_NEW_COMMAND_S", HANG_S)
        command = f"cd {self.directory}; mkdir one || mkdir two || exit; sleep 0.05; rmdir two || rmdir one"
        results: list[CheckResult] = []
        for _ in range(6):
            self.follow(Check(command, interval_s=3600, timeout_s=HANG_S), results.append)
        await self.until(lambda: len(results) == 6)
        self.assertEqual([each.output for each in results if not each.is_passing], [])

    @deferred
    async def test_hanging_commands_block_no_other_command(self) -> None:
        """Hanging commands do not keep other commands from running until their time is over."""
        self.patch(runners, "MAX_COMMANDS", 1)
        self.patch(runners, "_NEW_COMMAND_S", 0.05)
        self.follow(Check("sleep 3600", timeout_s=3600))
        self.assertEqual(await self.first("true"), (True, "exit status 0"))

    def test_end_of_the_process(self) -> None:
        """A command that hangs does not outlive the program."""
        self.check_end_of_the_process()

    def test_end_during_the_start(self) -> None:
        """The same holds if the command already runs, but the thread that has started it is still waiting for a CPU."""
        self.check_end_of_the_process(
            "start = command.in_thread;",
            "command.in_thread = lambda *arguments: (start(*arguments), threading.Event().wait());",
        )

    def check_end_of_the_process(self, *setup: str) -> None:
        os.mkfifo(pipe := self.directory / "pipe")
        script = (
            "import sys, threading; from twistedkv.client.discovery.checks import Check, commandprobe as command;"
            f"command._KILL_S = {HANG_S}; {''.join(setup)}"
            f"threading.Thread(target=Check('sleep 600 >{pipe}', timeout_s=600).run, daemon=True).start();"
            "sys.stdin.read()"
        )
        with (
            subprocess.Popen([sys.executable, "-c", script], stdin=subprocess.PIPE, cwd=ROOT) as program,
            pipe.open("rb") as reader,
        ):
            program.communicate(timeout=HANG_S)
            poller = select.poll()
            poller.register(reader)
            self.assertEqual(poller.poll(HANG_S * 1000), [(reader.fileno(), select.POLLHUP)])


class GrpcTests(ProbeCase):
    def grpc_server(self, has_health: bool = True, credentials: Any = None) -> str:
        def check(message: bytes, context: Any) -> bytes:
            service = HealthCheckRequest.FromString(message).service
            if service == "private" and dict(context.invocation_metadata()).get("x-token") == "secret":
                service = ""
            if service not in ("", "shop.Cart"):
                context.abort(grpc.StatusCode.NOT_FOUND, "unknown service")
            return HealthCheckResponse(status="NOT_SERVING" if service else "SERVING").SerializeToString()

        methods = {"Check": grpc.unary_unary_rpc_method_handler(check)}
        handlers = [grpc.method_handlers_generic_handler("grpc.health.v1.Health", methods)] if has_health else []
        server = grpc.server(ThreadPoolExecutor(1), handlers)
        address = "127.0.0.1:0"
        port = server.add_secure_port(address, credentials) if credentials else server.add_insecure_port(address)
        server.start()
        self.addCleanup(lambda: server.stop(None).wait(HANG_S))
        return f"127.0.0.1:{port}"

    @deferred
    async def test_statuses(self) -> None:
        """Only SERVING passes, and headers are sent as metadata."""
        url = f"grpc://{self.grpc_server()}"
        self.assertEqual(await self.first(url), (True, "SERVING"))
        self.assertEqual(await self.first(f"{url}/shop.Cart"), (False, "NOT_SERVING"))
        await self.fails("NOT_FOUND", f"{url}/private")
        self.assertTrue(Check(f"{url}/private", timeout_s=HANG_S, headers={"X-Token": "secret"}).run())

    @deferred
    async def test_other_servers(self) -> None:
        """The output says what is wrong with the server."""
        await self.fails("UNIMPLEMENTED", f"grpc://{self.grpc_server(has_health=False)}")
        await self.fails("HTTP/2", f"grpc://{self.answering()}")
        await self.fails("HTTP/2", f"grpc://{self.answering(b'')}")
        await self.fails("0.05 s", f"grpc://{self.silent()}", timeout_s=0.05)
        await self.fails("grpc://", f"http://{self.grpc_server()}")

    @deferred
    async def test_tls(self) -> None:
        """The certificate is verified."""
        ca = authority(self.directory / "ca")
        pair = signed_pair(ca, self.directory / "pair", "127.0.0.1")
        files = Path(pair.key).read_bytes(), Path(pair.certificate).read_bytes()
        address = self.grpc_server(credentials=grpc.ssl_server_credentials([files]))
        self.assertEqual(await self.first(f"grpcs://{address}", verify=ca.certificate), (True, "SERVING"))
        await self.fails("verify failed", f"grpcs://{address}")
        await self.fails("grpcs://", f"grpc://{address}")
