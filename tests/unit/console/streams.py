"""Calls the console's streams as its page does, with a server in memory."""

from base64 import b64encode
from contextlib import aclosing

from twisted.python.failure import Failure

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client import methods
from twistedkv.console.actions.routes import ACTIONS, STREAMS
from twistedkv.console.jobs.resources import JobResources
from twistedkv.console.sessions import ConsoleSession
from twistedkv.pb import rpc_pb2 as pb

_ENCODED = frozenset({"prefix", "otherPrefix", "filter", "from", "to", "content"})


def encoded(text):
    return b64encode(text.encode()).decode()


class Threads:
    """A pool that does its work at once, or keeps it while ``is_held``."""

    def __init__(self):
        self.is_held = False
        self.held = []

    def callInThreadWithCallback(self, on_result, work):
        self.held.append((on_result, work))
        if not self.is_held:
            self.run_next()

    def run_next(self):
        on_result, work = self.held.pop(0)
        try:
            result = work()
        except Exception:
            on_result(False, Failure())
        else:
            on_result(True, result)


class StreamCase(MemoryClusterCase):
    """The session uses the server with port 1. The test itself reads and writes through port 2."""

    def setUp(self):
        super().setUp()
        self.threads = Threads()
        self.cluster.reactor.getThreadPool = lambda: self.threads
        self.cluster.reactor.callFromThread = lambda call, *arguments: call(*arguments)
        self.other = self.channel(2)
        self.sessions = []
        self.session = self.new_session(JobResources())

    def tearDown(self):
        for session in self.sessions:
            session.jobs.abort_jobs()
            self.run_now(session.jobs.close())
            self.assertEqual(session.jobs.latest(), [])
        used = [(each.resources.plans.used_bytes, each.resources.receipts.used_bytes) for each in self.sessions]
        super().tearDown()
        self.assertEqual(set(used), {(0, 0)}, "memory was not given back")

    def new_session(self, resources, port=1):
        self.sessions.append(ConsoleSession(self.channel(port), resources=resources))
        return self.sessions[-1]

    def ask(self, method, request):
        return self.run_now(self.other.unary(method, request))

    def write(self, pairs, lease=0):
        """Put keys, or delete those whose value is None. Returns the last revision."""
        operations = [
            pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key.encode()))
            if value is None
            else pb.RequestOp(request_put=pb.PutRequest(key=key.encode(), value=value.encode(), lease=lease))
            for key, value in pairs.items()
        ]
        parts = [pb.TxnRequest(success=operations[at : at + 100]) for at in range(0, len(operations), 100)]
        return [self.ask(methods.TXN, each) for each in parts][-1].header.revision

    def data(self, field="value"):
        pairs = self.ask(methods.RANGE, pb.RangeRequest(key=b"\0", range_end=b"\0")).kvs
        return {each.key.decode(): each.value.decode() if field == "value" else each.lease for each in pairs}

    def act(self, action, **parameters):
        return self.run_now(ACTIONS[action](self.session, parameters))

    def open(self, stream, on_line, /, **parameters):
        """Begin to read a stream. Parameters that are keys are given as text. Cancel the result to hang up."""
        parameters |= {name: encoded(parameters[name]) for name in parameters.keys() & _ENCODED}

        async def read():
            async with aclosing(STREAMS[stream](self.session, parameters)) as lines:
                async for each in lines:
                    on_line(each)

        return self.begin(read())

    def wait(self, running):
        """Let time pass until a stream has ended, and raise its error."""
        for _ in range(2400):
            if not running.called:
                self.cluster.advance(0.05)
        if isinstance(running.result, Failure):
            self.failureResultOf(running).raiseException()
        return self.successResultOf(running)

    def lines(self, stream, /, **parameters):
        """All lines of a stream."""
        lines = []
        self.wait(self.open(stream, lines.append, **parameters))
        return lines

    def last(self, stream, /, **parameters):
        return self.lines(stream, **parameters)[-1]

    def preview(self, stream, /, **parameters):
        return self.last(stream, isPreview=True, **parameters)
