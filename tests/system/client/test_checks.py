"""Each kind of check, and the clients that run them."""

import asyncio
import os
import socket
import ssl
import threading
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler

from twisted.internet.defer import TimeoutError

from tests.support.security.certificates import authority, signed_pair
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import HANG_S
from tests.system.client.programs import ProgramCase
from twistedkv.client import Check, Client, Instance
from twistedkv.client.loopthread import LoopThread


class _Quiet(SimpleHTTPRequestHandler):
    def log_message(self, *arguments: object) -> None:
        pass


class KindTests(ServerCase):
    def serve(self, context: ssl.SSLContext | None = None) -> str:
        server = HTTPServer(("127.0.0.1", 0), partial(_Quiet, directory=str(self.directory)))
        if context:
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return f"127.0.0.1:{server.server_port}"

    def test_http(self) -> None:
        """An answer and a redirection pass, and an error fails."""
        (self.directory / "moved").mkdir()
        address = self.serve()
        for path in ("", "/?a=b", "/moved"):
            self.assertTrue(Check(f"http://{address}{path}", timeout_s=HANG_S).run())
        self.assertIn("404", str(self.assertRaises(OSError, Check(f"http://{address}/no", timeout_s=HANG_S).run)))

    def test_https(self) -> None:
        """The certificate must be from the CA, which need not be a root, unless the check is told not to verify it."""
        ca = authority(self.directory / "ca", authority(self.directory / "root"))
        pair, context = signed_pair(ca, self.directory / "pair", "127.0.0.1"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(pair.certificate, pair.key)
        check = partial(Check, f"https://{self.serve(context)}/", timeout_s=HANG_S)
        for untrusting in (check(), check(verify="")):
            self.assertRaises(ssl.SSLCertVerificationError, untrusting.run)
        self.assertTrue(check(verify=False).run() and check(verify=ca.certificate).run())

    def test_tcp(self) -> None:
        """A port passes once it listens, which is not enough for HTTP."""
        with socket.socket() as port:
            port.bind(("127.0.0.1", 0))
            address = f"127.0.0.1:{port.getsockname()[1]}"
            self.assertRaises(ConnectionRefusedError, Check(f"tcp://{address}").run)
            port.listen()
            self.assertTrue(Check(f"tcp://{address}").run())
            self.assertRaises(OSError, Check(f"http://{address}", timeout_s=0.05).run)

    def test_tcp_to_itself(self) -> None:
        """A closed port fails even if the system happens to choose it as the source, which connects it to itself."""
        LoopThread.current()  # its event loop needs sockets of its own
        port = socket.socket()  # The loop closes it. Closing it here could leave its descriptor in the loop's selector.
        port.bind(("127.0.0.1", 0))
        self.patch(socket, "socket", lambda *_: port)
        self.assertRaises(ConnectionRefusedError, Check(f"tcp://127.0.0.1:{port.getsockname()[1]}").run)

    def test_command(self) -> None:
        """A command passes with status 0, and one that hangs is killed with its children."""
        self.assertTrue(Check("URL=a://b true", timeout_s=HANG_S).run())
        self.assertRaises(OSError, Check("exit 3", timeout_s=HANG_S).run)
        os.mkfifo(pipe := self.directory / "pipe")
        with open(pipe, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK)) as reader:
            self.assertRaises(TimeoutError, Check(f"sleep 3600 > {pipe} & wait", timeout_s=0.3).run)
            os.set_blocking(reader.fileno(), True)
            self.assertEqual(reader.read(), b"")


class ClientTests(ProgramCase):
    def test_blocking(self) -> None:
        """A function that hangs removes the instance, is not called again meanwhile, and does not block the client."""
        works, changed, waiting = threading.Event(), threading.Semaphore(0), list[None]()

        def check() -> None:
            if not works.is_set():
                waiting.append(None)
            works.wait()

        self.addCleanup(works.set)
        instance, often = Instance("web", "a:1"), Check(check, interval_s=0.02, timeout_s=0.2, failures=5)
        with self.kv.mirror("services/", lambda _: changed.release()), self.kv.register(instance, check=often):
            for action, expected in ((works.set, [instance]), (works.clear, []), (works.set, [instance])):
                self.assertLessEqual(len(waiting), 1)
                waiting.clear()
                action()
                self.assertTrue(changed.acquire(timeout=HANG_S))
                self.assertEqual(self.kv.services("web"), expected)
        self.assertEqual(self.kv.services(), [])

    def test_asyncio(self) -> None:
        """An ``async`` check runs in a task, and is cancelled when it hangs."""

        async def main() -> None:
            works, changes = asyncio.Event(), asyncio.Queue[object]()

            async def check() -> None:
                async with asyncio.timeout(None):  # only works in a task
                    await works.wait()

            async with (
                Client(self.server.endpoint, timeout_s=HANG_S) as kv,
                kv.mirror("key", lambda change: changes.put_nowait(change.value)),
                kv.register("key", "value", check=Check(check, interval_s=0.02, timeout_s=0.05)),
            ):
                for action, expected in ((works.set, b"value"), (works.clear, None), (works.set, b"value")):
                    action()
                    self.assertEqual(await changes.get(), expected)

        asyncio.run(asyncio.wait_for(main(), HANG_S))
        self.assertIsNone(self.kv.get("key"))
