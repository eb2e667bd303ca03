"""Logging in to a server that asks for the password in clear text, as those of clouds do."""

import inspect
import re
import socket
import struct
from contextlib import closing

from pymysql.connections import Connection
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.storage.backend import BackendError
from twistedkv.storage.mysql import driver, prepared
from twistedkv.storage.mysql.driver import MySQLSession, OperationalError
from twistedkv.storage.mysql.url import parse

_CAPABILITIES = struct.pack("<HBHHB", 0x8209, 45, 2, 8, 21)  # The server offers plugins for the login, but no TLS.
_GREETING = b"\n8.4.0\0\1\0\0\0saltsalt\0" + _CAPABILITIES + bytes(10) + b"saltsaltsalt\0mysql_native_password\0"


class LoginTests(SynchronousTestCase):
    """The server's packets wait in a pair of sockets."""

    def test_clear_text(self) -> None:
        """Without TLS, the password is only sent if the URL turns TLS off."""
        for query, is_sent in {"": False, "?ssl-mode=disabled": True}.items():
            ours, server = socket.socketpair()
            with ours, server, closing(MySQLSession(parse(f"mysql://u:secret@h/db{query}"), "h", 1)) as session:
                for number, packet in ((0, _GREETING), (2, b"\xfemysql_clear_password\0")):
                    server.sendall(struct.pack("<HxB", len(packet), number) + packet)
                server.shutdown(socket.SHUT_WR)
                self.assertRaises(OperationalError, session.connect, ours)
                self.assertEqual(b"secret" in server.recv(1 << 16), is_sent)

    def test_frozen_during_the_handshake(self) -> None:
        """A server that greets, and then does not answer in the TLS handshake, is given up."""
        self.patch(driver, "CONNECT_S", 0.05)
        greeting = _GREETING.replace(struct.pack("<H", 0x8209), struct.pack("<H", 0x8A09))  # with TLS
        ours, server = socket.socketpair()
        with ours, server, closing(MySQLSession(parse("mysql://u@h/db?ssl-mode=required"), "h", 1)) as session:
            server.sendall(struct.pack("<HxB", len(greeting), 0) + greeting)
            self.assertIn("timed out", str(self.assertRaises(OperationalError, session.connect, ours)))


class PrivateNameTests(SynchronousTestCase):
    def test_missing_method_is_refused(self) -> None:
        """If PyMySQL renames any private method that we override or call, no session is created."""
        mentioned = set(re.findall(r"\b_[a-z]\w+", inspect.getsource(driver) + inspect.getsource(prepared)))
        methods = {name: value for name, value in vars(Connection).items() if name in mentioned and callable(value)}
        self.assertIn("_process_auth", methods)
        for name, method in methods.items():
            delattr(Connection, name)
            try:
                error = self.assertRaises(BackendError, MySQLSession, parse("mysql://u:secret@h/db"), "h", 1)
            finally:
                setattr(Connection, name, method)
            self.assertIn(name, str(error))


class AbortTests(SynchronousTestCase):
    def test_not_while_the_socket_is_closed(self) -> None:
        """An abort waits while PyMySQL closes the socket after an error, because the descriptor may be reused."""
        session = MySQLSession(parse("mysql://u@h/db"), "h", 1)
        is_locked = []

        class Observed(socket.socket):
            def close(self) -> None:
                is_locked.append(session._closing.locked())
                super().close()

        ours, server = socket.socketpair()
        server.close()
        self.assertRaises(OperationalError, session.connect, Observed(fileno=ours.detach()))
        self.assertTrue(is_locked[0])
        session.abort()
