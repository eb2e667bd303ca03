"""When a command's call is made without Twisted, and when all servers are tried."""

from typing import Any

import click
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.cli import session
from twistedkv.cli.connections import oneshot as blocking
from twistedkv.cli.failures import SignalError
from twistedkv.cli.options import GlobalSettings
from twistedkv.errors import (
    Code,
    EmptyKeyError,
    KVError,
    NotForLearnerError,
    RateLimitedError,
    RPCError,
    TooManyRequestsError,
)
from twistedkv.pb.methods import PUT, RANGE, Method
from twistedkv.protocols.grpc.client import REFUSED

_LOST = RPCError(Code.UNAVAILABLE, "transport is closing")


class _Connection:
    """A connection whose calls end with ``result``."""

    def __init__(self, result: object) -> None:
        self.result = result

    def __call__(self, *arguments: object) -> _Connection:
        if isinstance(self.result, OSError):
            raise self.result
        return self

    def __enter__(self) -> _Connection:
        return self

    def __exit__(self, *arguments: object) -> None:
        """Nothing to close."""

    def unary(self, *arguments: object) -> object:
        if isinstance(self.result, BaseException):
            raise self.result
        return self.result


class AskTests(SynchronousTestCase):
    def ask(self, result: object, method: Method[Any, Any] = PUT, user: str = "") -> object:
        """What ``ask`` returns if the first attempt ends with ``result``; "again" if it then tries all servers."""
        connection = _Connection(result)
        self.patch(blocking, "BlockingConnection", connection)
        self.patch(session, "run_connected", lambda work: "again")
        chosen = GlobalSettings(endpoints=("http://127.0.0.1:1",), user=user, is_complete=True)
        with click.Context(click.Command("x"), obj=chosen):
            return session.ask(method, method.request())

    def test_answer(self) -> None:
        """If the first server answers, no other one is asked."""
        self.assertEqual(self.ask("answer"), "answer")

    def test_refusal_is_final(self) -> None:
        """A refused call is not repeated."""
        self.assertRaises(EmptyKeyError, self.ask, EmptyKeyError())

    def test_no_server(self) -> None:
        """If the first server cannot be reached, the others are tried."""
        self.assertEqual(self.ask(ConnectionRefusedError()), "again")

    def test_lost_connection(self) -> None:
        """A put that may have been carried out is not repeated; other calls are."""
        self.assertRaises(KVError, self.ask, _LOST)
        self.assertEqual(self.ask(_LOST, RANGE), "again")
        self.assertEqual(self.ask(RPCError(Code.UNAVAILABLE, REFUSED)), "again")

    def test_learner(self) -> None:
        """A call that a server refused without any effect is repeated on the others, even a put."""
        for error in (NotForLearnerError(), TooManyRequestsError()):
            self.assertEqual(self.ask(error), "again")

    def test_rate_limit(self) -> None:
        """A call beyond the rate of a certificate's user goes to the channel, which waits and repeats it."""
        self.assertEqual(self.ask(RateLimitedError("1 write a second")), "again")

    def test_user(self) -> None:
        """A user with a password needs a token first, which takes Twisted."""
        self.assertEqual(self.ask("answer", user="root:secret"), "again")

    def test_interrupt(self) -> None:
        """After Ctrl-C, the command ends by the same signal."""
        self.assertRaises(SignalError, self.ask, KeyboardInterrupt())
