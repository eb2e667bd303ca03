"""How long plans are kept, and how jobs go on, stop and are undone."""

from itertools import count

from twisted.internet.defer import Deferred

from tests.unit.console.streams import StreamCase, encoded
from twistedkv.client import methods
from twistedkv.console.jobs.registry import (
    MAX_JOBS,
    MAX_PREVIEWS,
    PREVIEW_TTL_S,
    JobGoneError,
    PlanGoneError,
    UndoneError,
)
from twistedkv.console.jobs.resources import BusyError, JobResources
from twistedkv.console.server import ConsoleServer
from twistedkv.console.sessions import SessionStore
from twistedkv.errors import Code, RPCError

KEYS = {f"a/{number:03}": "x" for number in range(300)}
COPY = {"from": "a/", "to": "b/", "isLevel": True}


def edit_of(key, value="1"):
    return {"edits": [{"name": encoded(key), "value": encoded(value)}]}


class JobTests(StreamCase):
    """The job copies 300 keys in three transactions."""

    def setUp(self):
        super().setUp()
        self.write(KEYS)
        self.plan = self.preview("copy", **COPY)["plan"]
        self.seen = []

    def copied(self):
        return len(self.data()) - len(KEYS)

    def start_and_hold(self, plan=None):
        """Start a job. Its second transaction gets no answer until :meth:`release`."""
        channel, gate, transactions = self.session.channel, Deferred(), count(1)
        unary = channel.unary

        async def gated(method, *arguments):
            if method is methods.TXN and next(transactions) == 2:
                await gate
            return await unary(method, *arguments)

        self.patch(channel, "unary", gated)
        running = self.open("apply", self.seen.append, plan=plan or self.plan)
        self.assertEqual(self.seen[-1]["done"], 128)
        self.cluster.silent.add(1)
        gate.callback(None)
        return running

    def release(self):
        self.cluster.silent.clear()
        self.cluster.pump()

    def hang_up(self, running):
        running.cancel()
        self.failureResultOf(running)

    def test_applied_once(self):
        """A second request follows the same job, whether it is running or has ended."""
        first, again = self.start_and_hold(), []
        second = self.open("apply", again.append, plan=self.plan)
        self.release()
        self.wait(first)
        self.wait(second)
        self.assertEqual(
            [(each["job"], each["state"]) for each in (self.seen[-1], again[-1])], [(self.plan, "done")] * 2
        )
        self.last("delete-level", prefix="b/")
        self.assertEqual(self.last("apply", plan=self.plan)["done"], 300)
        self.assertEqual(self.copied(), 0)

    def test_tab_closed(self):
        """A job goes on without its page, and a new page finds and follows it."""
        self.hang_up(self.start_and_hold())
        (made,) = self.act("made-changes")
        self.assertEqual((made["state"], made["done"], made["of"]), ("running", 128, 300))
        self.assertRaises(RPCError, self.preview, "undo", job=made["job"])
        self.release()
        self.assertEqual(self.copied(), 300)
        self.assertEqual(self.last("job", job=made["job"])["state"], "done")

    def test_signed_out(self):
        """A job is completed after its user has signed out. Only then are its connection and its memory given up."""
        sessions = SessionStore(self.cluster.reactor)
        secret = sessions.add(self.session)
        self.hang_up(self.start_and_hold())
        sessions.end(secret)
        self.release()
        self.assertEqual((self.copied(), self.session.resources.receipts.used_bytes), (300, 0))
        self.assertEqual(self.assertRaises(RPCError, self.last, "export", prefix="").code, Code.CANCELLED)

    def test_stopped_and_undone(self):
        """A job stops after its current transaction, and can be undone as far as it has got."""
        running = self.start_and_hold()
        self.act("stop", job=self.plan)
        self.release()
        self.wait(running)
        made = self.seen[-1]
        self.assertEqual((made["state"], made["problem"], made["done"], self.copied()), ("stopped", "", 256, 256))
        self.assertEqual(self.last("undo", job=self.plan)["done"], 256)
        self.assertEqual(self.data(), KEYS)

    def test_stopped_too_late(self):
        """A job that is told to stop during its last transaction is done."""
        plan = self.preview("edit", **edit_of("c"))["plan"]
        self.wait(self.open("apply", lambda line: self.session.jobs.find(plan).stop("late"), plan=plan))
        (made,) = self.act("made-changes")
        self.assertEqual((made["state"], made["problem"]), ("done", ""))

    def test_undone_once(self):
        """Of two tabs that have previewed an undo, only one applies it. A stopped undo leaves the rest to another."""
        self.last("apply", plan=self.plan)
        first, second, third = (self.preview("undo", job=self.plan)["plan"] for _ in range(3))
        running = self.start_and_hold(first)
        self.assertRaises(UndoneError, self.last, "apply", plan=second)
        self.act("stop", job=first)
        self.release()
        self.wait(running)
        self.assertFalse(self.act("made-changes")[-1]["isUndone"])
        self.assertEqual(self.last("undo", job=self.plan)["done"], 44)
        self.assertTrue(self.act("made-changes")[-1]["isUndone"])
        self.assertRaises(UndoneError, self.last, "apply", plan=third)
        self.assertRaises(UndoneError, self.preview, "undo", job=self.plan)

    def test_cluster_hangs(self):
        """A job ends when the cluster stays silent, and its undo covers the transaction that got no answer."""
        self.wait(self.start_and_hold())
        made = self.seen[-1]
        self.assertEqual((made["state"], made["done"]), ("stopped", 128))
        self.assertIn("perhaps 128 more", made["problem"])
        self.release()
        self.last("undo", job=self.plan)
        self.assertEqual(self.data(), KEYS)

    def test_first_answer_lost(self):
        """A job that knows of no changed key says if there may be some, and can then be undone."""
        channel, unary, lost = self.session.channel, self.session.channel.unary, []

        async def lose_answer(method, *arguments):
            if not lost:
                response = await unary(method, *arguments)
                if method is not methods.TXN:
                    return response
                lost.append(response)
            raise RPCError(Code.UNAVAILABLE, "the connection was lost")

        patch = self.patch(channel, "unary", lose_answer)
        made = self.last("apply", plan=self.plan)
        self.assertEqual((made["done"], made["isUncertain"], self.copied()), (0, True, 128))
        patch.restore()
        self.assertFalse(self.last("undo", job=self.plan)["isUncertain"])
        self.assertEqual(self.data(), KEYS)

    def test_cluster_down(self):
        """A job that cannot reach the cluster ends with the reason."""
        self.cluster.stop(1)
        made = self.last("apply", plan=self.plan)
        self.assertEqual((made["state"], made["done"], bool(made["problem"])), ("stopped", 0, True))
        self.assertFalse(made["isUncertain"])

    def test_member_stops(self):
        """A member that stops ends its jobs between two transactions, tells the page, and starts no more."""
        sessions = SessionStore(self.cluster.reactor)
        sessions.add(self.session)
        running = self.start_and_hold()
        sessions.stop_jobs()
        self.release()
        self.wait(running)
        made = self.seen[-1]
        self.assertEqual((made["state"], made["done"], bool(made["problem"])), ("stopped", self.copied(), True))
        self.assertRaises(RPCError, self.last, "edit", **edit_of("c"))

    def test_member_has_stopped(self):
        """No job outlives its member, not even that of a user who has signed out."""
        sessions = SessionStore(self.cluster.reactor)
        secret = sessions.add(self.session)
        running = self.start_and_hold()
        sessions.end(secret)
        sessions.end_all()
        self.successResultOf(running)
        self.assertEqual(self.seen[-1]["state"], "stopped")

    def stop_console(self):
        self.hang_up(self.start_and_hold())
        return self.begin(ConsoleServer(self.session, self.cluster.reactor, float, self.fail).stop())

    def test_ctrl_c(self):
        """``tkv ui`` waits for the current transaction, and says how far the job has got."""
        stopping = self.stop_console()
        self.release()
        (warning,) = self.wait(stopping)
        self.assertIn("256 of 300", warning)
        self.assertEqual(self.copied(), 256)

    def test_ctrl_c_does_not_wait_for_a_hanging_cluster(self):
        """Ctrl-C does not wait long for a hanging cluster, and warns that one more transaction may be applied."""
        stopping = self.stop_console()
        self.cluster.advance(4)
        (warning,) = self.successResultOf(stopping)
        self.assertRegex(warning, "128 of 300.*one more")

    def test_other_session(self):
        """Plans and jobs belong to their session."""
        job = self.last("edit", **edit_of("c"))["job"]
        self.session = self.new_session(self.session.resources)
        self.assertRaises(PlanGoneError, self.last, "apply", plan=self.plan)
        self.assertRaises(JobGoneError, self.last, "undo", job=job)


class LimitTests(StreamCase):
    def test_latest_jobs(self):
        """The list has the latest jobs, the newest first. A plan without changes does not push one out."""
        jobs = [self.last("edit", **edit_of("a", str(number)))["job"] for number in range(MAX_JOBS + 1)]
        self.assertEqual(self.last("delete-level", prefix="nothing/")["state"], "done")
        self.assertEqual([each["job"] for each in self.act("made-changes")], jobs[:0:-1])
        self.assertRaises(JobGoneError, self.last, "undo", job=jobs[0])
        self.assertRaises(PlanGoneError, self.last, "apply", plan=jobs[0])

    def test_previews_expire(self):
        """A session keeps only its latest previews, and only for a while."""
        plans = [self.preview("edit", **edit_of("a"))["plan"] for _ in range(MAX_PREVIEWS + 1)]
        self.assertRaises(PlanGoneError, self.last, "apply", plan=plans[0])
        self.assertEqual(self.last("apply", plan=plans[1])["state"], "done")
        self.cluster.reactor.advance(PREVIEW_TTL_S)
        self.assertEqual(self.session.resources.plans.used_bytes, 0)
        self.assertRaises(PlanGoneError, self.last, "apply", plan=plans[2])

    def test_abandoned_preview(self):
        """A preview whose page has hung up reads no further, and keeps no memory."""
        self.write({f"a/{number}": "" for number in range(2100)})
        running = self.open("delete-level", lambda line: None, prefix="a/")
        self.assertGreater(self.session.resources.plans.used_bytes, 0)
        running.cancel()
        self.failureResultOf(running)
        self.cluster.advance(1)
        self.assertEqual((self.session.resources.plans.used_bytes, len(self.data())), (0, 2100))

    def test_plans_of_all_sessions(self):
        """A new plan evicts the oldest preview of any session, but never a plan that is being applied."""
        resources, large = JobResources(plan_bytes=50_000, plans_bytes=50_000), "x" * 15_000
        first, second = self.new_session(resources), self.new_session(resources)
        self.session = first
        evicted = self.preview("edit", **edit_of("a", large))["plan"]
        self.session = second
        kept = self.preview("edit", **edit_of("b", large))["plan"]
        self.assertRaises(PlanGoneError, first.jobs.apply, evicted)
        self.cluster.silent.add(1)
        second.jobs.apply(kept)
        self.session = self.new_session(resources, port=2)
        self.assertRaises(BusyError, self.preview, "edit", **edit_of("c", large))

    def test_too_large(self):
        """A plan or a file that exceeds the limit is refused, with the command that can do it."""
        self.session = self.new_session(JobResources(plan_bytes=20_000))
        self.write(KEYS)
        aliases = f"a: &a {'x' * 5000}\n" + "".join(f"k{number}: *a\n" for number in range(9))
        file = {"name": "a.yaml", "content": aliases, "from": "", "to": ""}
        for stream, parameters in (("delete-level", {"prefix": "a/"}), ("import", file)):
            error = self.assertRaises(RPCError, self.last, stream, **parameters)
            self.assertEqual((error.code, "tkv" in error.text), (Code.RESOURCE_EXHAUSTED, True), error.text)
        self.assertEqual(self.data(), KEYS)

    def test_receipts_of_all_sessions(self):
        """A new receipt evicts the oldest of any session, whose undo then names the revision to revert to."""
        self.write(KEYS)
        sized = self.last("copy", **COPY)
        resources = JobResources(receipts_bytes=self.session.resources.receipts.used_bytes * 3 // 2)
        first = self.session = self.new_session(resources)
        evicted = self.last("copy", **COPY | {"to": "c/"})["job"]
        self.session = self.new_session(resources)
        kept = self.last("copy", **COPY | {"to": "d/"})["job"]
        self.assertEqual(self.preview("undo", job=kept)["deleted"], 300)
        self.session = first
        error = self.assertRaises(RPCError, self.preview, "undo", job=evicted)
        self.assertIn(f"revision {sized['revision']} ", error.text)
