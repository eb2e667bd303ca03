"""Runs tkv against servers in memory."""

import json
from collections.abc import Callable, Coroutine, Mapping
from types import ModuleType
from typing import IO, Any, ClassVar

from google.protobuf.message import Message
from twisted.python.failure import Failure

from tests.support.clientside.clirunner import CliRunner, Result
from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.cli import session
from twistedkv.cli.main import main
from twistedkv.cli.options import GlobalSettings
from twistedkv.client.transport.channel import Channel
from twistedkv.pb.history_pb2 import TimesRequest, TimesResponse
from twistedkv.pb.methods import COMPACT, DELETE_RANGE, PUT, TIMES, Method
from twistedkv.pb.rpc_pb2 import CompactionRequest, DeleteRangeRequest, PutRequest
from twistedkv.protocols.rpc import Call, ServerMethod

_STEP_S = 0.1
_LIMIT_S = 60.0


class MemoryCommandCase(MemoryClusterCase):
    """Tests of commands. :attr:`commands` are those of their modules that have imported ``run_connected``."""

    commands: ClassVar[tuple[ModuleType, ...]] = ()

    def setUp(self) -> None:
        super().setUp()
        for module in (session, *self.commands):
            self.patch(module, "run_connected", self._run_connected)

    def _run_connected[T](self, work: Callable[[Channel], Coroutine[Any, Any, T]]) -> T:
        results: list[T | Failure] = []
        self.begin(work(self.channel())).addBoth(results.append)
        end_s = self.cluster.reactor.seconds() + _LIMIT_S
        while not results:
            self.assertLess(self.cluster.reactor.seconds(), end_s, "the command does not end")
            self.cluster.advance(_STEP_S)
        (result,) = results
        if isinstance(result, Failure):
            result.raiseException()
        return result

    def run_command(self, *arguments: str, stdin: IO[Any] | None = None) -> Result:
        """Run a command, which must not fail. ``return_value`` is its exit status."""
        result = CliRunner().invoke(main, arguments, input=stdin, obj=GlobalSettings(), standalone_mode=False)
        if result.exception is not None:
            raise result.exception
        return result

    def tkv(self, *arguments: str) -> str:
        """Run a command, and return what it prints on standard output."""
        return self.run_command(*arguments).stdout

    def tkv_json(self, *arguments: str) -> Any:
        return json.loads(self.tkv(*arguments, "-w", "json"))

    def put(self, key: str, value: str | bytes, lease: int = 0) -> int:
        """Put a key, and return the revision."""
        data = value if isinstance(value, bytes) else value.encode()
        return self.call(PUT, PutRequest(key=key.encode(), value=data, lease=lease)).header.revision

    def delete(self, key: str) -> None:
        self.call(DELETE_RANGE, DeleteRangeRequest(key=key.encode()))

    def compact(self, revision: int) -> None:
        self.call(COMPACT, CompactionRequest(revision=revision))

    def call[Q: Message, R: Message](self, method: Method[Q, R], request: Q) -> R:
        """Make a call that does not need a connection, so it works while a command is running."""
        response: R = self.member.answer(method.path.rpartition("/")[2], request)
        return response

    def know_times(self, seconds: Mapping[int, int], oldest: int = 1) -> None:
        """Let the servers know in which second each revision was reached, from the revision ``oldest`` on."""

        def times(call: Call) -> None:
            request = TimesRequest.FromString(call.message)
            reached = [
                max((each for each, second in seconds.items() if each >= oldest and second <= end), default=0)
                for end in request.seconds
            ]
            response = TimesResponse(
                seconds=[seconds.get(each, 0) for each in request.revisions],
                revisions=reached,
                oldest_revision=oldest,
                oldest_second=seconds.get(oldest, 0),
            )
            call.reply(response.SerializeToString())

        self.cluster.replace(ServerMethod(TIMES, times))
