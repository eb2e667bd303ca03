"""Actions and streams of the console, with a server in memory."""

from contextlib import aclosing

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client import methods
from twistedkv.console.actions.changes import watch_changes
from twistedkv.console.actions.coordination import read_times_left
from twistedkv.console.sessions import ConsoleSession
from twistedkv.errors import PermissionDeniedError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.protocols.rpc import Call, ServerMethod


class ActionTests(MemoryClusterCase):
    def first_revision(self, session: ConsoleSession, after: int) -> str:
        """The revision of the first batch of changes."""

        async def read() -> str:
            async with aclosing(watch_changes(session, {"after": after})) as batches:
                return (await anext(batches))["revision"]

        return self.run_now(read())

    def test_resume(self) -> None:
        """The changes continue after a revision, or begin now if the changes after that revision are not there."""
        session = ConsoleSession(self.channel())
        for key in (b"a", b"b", b"c"):
            self.run_now(session.channel.unary(methods.PUT, pb.PutRequest(key=key)))
        self.assertEqual(self.first_revision(session, after=2), "2")
        self.run_now(session.channel.unary(methods.COMPACT, pb.CompactionRequest(revision=4)))
        self.assertEqual([self.first_revision(session, after) for after in (4, 2, 9)], ["4", "4", "4"])

    def test_refusal(self) -> None:
        """If several calls at the same time fail, the page gets the error of the cluster."""

        def refuse(call: Call) -> None:
            raise PermissionDeniedError

        self.cluster.replace(ServerMethod(methods.LEASE_TIME_TO_LIVE, refuse))
        reading = self.begin(read_times_left(ConsoleSession(self.channel()), {"ids": ["1", "2"]}))
        self.failureResultOf(reading, PermissionDeniedError)
