"""Which of several servers has the newest data."""

import io
from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager, redirect_stderr
from typing import Any, cast

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.cli.admin.servers import newest_server
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.errors import Code, KVError, RPCError
from twistedkv.pb.rpc_pb2 import ResponseHeader, StatusResponse


class FakeChannel(AbstractAsyncContextManager["FakeChannel"]):
    """A channel to servers that give these answers."""

    def __init__(self, answers: Mapping[str, StatusResponse | KVError], endpoint: Endpoint | None = None) -> None:
        self._answers = answers
        self._endpoint = endpoint
        self.known_endpoints = [Endpoint.parse(name) for name in answers]

    def only(self, endpoint: Endpoint, wait_for_ready: bool = True) -> FakeChannel:
        return FakeChannel(self._answers, endpoint)

    async def unary(self, method: Any, request: Any) -> StatusResponse:
        assert self._endpoint is not None
        answer = self._answers[self._endpoint.text]
        if isinstance(answer, KVError):
            raise answer
        return answer

    async def __aexit__(self, *exception: object) -> None:
        """Nothing is open."""


def _status(member_id: int, applied: int, leader: int = 1, alarm: str = "") -> StatusResponse:
    header = ResponseHeader(member_id=member_id)
    return StatusResponse(header=header, raftAppliedIndex=applied, leader=leader, errors=[alarm] if alarm else ())


class NewestTests(SynchronousTestCase):
    def newest(self, *answers: StatusResponse | KVError) -> str:
        """The name of the server that is chosen."""
        channel = cast(Channel, FakeChannel({f"s{number}:1": answer for number, answer in enumerate(answers)}))
        return self.successResultOf(Deferred.fromCoroutine(newest_server(channel))).text

    def test_the_newest_data_of_a_healthy_server(self) -> None:
        """A server that is down, damaged or without a leader is only chosen if there is no other."""
        down = RPCError(Code.UNAVAILABLE, "down")
        corrupt = _status(4, 30, alarm="memberID:4 alarm:CORRUPT ")
        told = io.StringIO()
        with redirect_stderr(told):
            self.assertEqual(self.newest(down, _status(2, 10), _status(3, 11)), "s2:1")
            self.assertEqual(told.getvalue(), "Failed to get the status of endpoint s0:1 (down)\n")
            self.assertEqual(self.newest(_status(2, 20, leader=0), _status(3, 11), corrupt), "s1:1")
            self.assertEqual(self.newest(_status(2, 9, leader=0), _status(3, 11, leader=0), down), "s1:1")
            self.assertEqual(self.newest(down, corrupt), "s1:1")

    def test_none_answers(self) -> None:
        """If no server answers, the first error is reported."""
        errors = (RPCError(Code.UNAVAILABLE, "one"), RPCError(Code.UNAVAILABLE, "two"))
        channel = cast(Channel, FakeChannel({"a:1": errors[0], "b:1": errors[1]}))
        with redirect_stderr(io.StringIO()):
            failure = self.failureResultOf(Deferred.fromCoroutine(newest_server(channel)), KVError)
        self.assertEqual(failure.value.text, "one")
