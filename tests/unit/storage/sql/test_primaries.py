"""Which of several database servers a process uses, with the answers of the servers given by the test."""

from collections.abc import Mapping
from dataclasses import replace
from threading import Event
from uuid import uuid4

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.storage.backend import DatabaseUnavailableError
from twistedkv.storage.sql.remote import primaries
from twistedkv.storage.sql.remote.primaries import PrimaryMonitor, PrimarySelector, ServerRole, ServerStatus

ONE = ServerStatus(address="one", server="1", role=ServerRole.PRIMARY, is_in_use=False, writer=b"us", wal_rows=10)
TWO = replace(ONE, address="two", server="2")


def chosen(selector: PrimarySelector, *statuses: ServerStatus) -> str | None:
    selection = selector.judge(statuses)
    selector.remember(statuses, selection)
    return selection.chosen and selection.chosen.address


def serving(status: ServerStatus) -> PrimarySelector:
    selector = PrimarySelector()
    chosen(selector, status)
    selector.is_serving = True
    return selector


class NewProcessTests(SynchronousTestCase):
    def test_one_primary(self) -> None:
        """Several names of one server are accepted, and so is a replica that is not ahead; two primaries are not."""
        self.assertEqual(chosen(PrimarySelector(), ONE, replace(ONE, address="alias")), "one")
        self.assertEqual(chosen(PrimarySelector(), replace(ONE, role=ServerRole.READ_ONLY), TWO), "two")
        self.assertIsNone(chosen(PrimarySelector(), ONE, TWO))
        self.assertIsNone(chosen(PrimarySelector(), ONE, replace(TWO, role=ServerRole.WRITABLE_REPLICA)))

    def test_read_only_server_is_ahead(self) -> None:
        """A primary that lacks rows is refused, unless a process is writing to it, which makes the numbers race."""
        ahead = replace(TWO, role=ServerRole.READ_ONLY, wal_rows=11)
        self.assertIsNone(chosen(PrimarySelector(), ONE, ahead))
        self.assertEqual(chosen(PrimarySelector(), replace(ONE, is_in_use=True), ahead), "one")
        self.assertEqual(chosen(PrimarySelector(), replace(ONE, wal_rows=None), ahead), "one")

    def test_read_only_server_is_in_use(self) -> None:
        """A process that has not noticed the switchover yet keeps a second one from starting."""
        self.assertIsNone(chosen(PrimarySelector(), ONE, replace(TWO, role=ServerRole.READ_ONLY, is_in_use=True)))

    def test_right_primary_disappears(self) -> None:
        """A standby that has seen two primaries does not take over on the outdated one, until that has caught up."""
        selector = PrimarySelector()
        chosen(selector, ONE, replace(TWO, wal_rows=11))
        self.assertIsNone(chosen(selector, ONE))
        self.assertEqual(chosen(selector, replace(ONE, wal_rows=11)), "one")

    def test_failover_to_a_lagging_replica(self) -> None:
        """A standby follows an ordinary failover."""
        selector = PrimarySelector()
        chosen(selector, ONE, replace(TWO, role=ServerRole.READ_ONLY))
        self.assertEqual(chosen(selector, replace(TWO, wal_rows=5)), "two")


class ServingProcessTests(SynchronousTestCase):
    def test_second_primary(self) -> None:
        """The process stays where it is, unless another process uses the other primary or has got as far there."""
        for other, expected in (
            (ONE, "two"),
            (replace(ONE, is_in_use=True, wal_rows=12), "two"),  # its own lost session, and rows without an answer
            (replace(ONE, writer=b"former", wal_rows=9), "two"),
            (replace(ONE, writer=b"former", wal_rows=0), "two"),
            (replace(ONE, writer=b"rival", wal_rows=9, is_in_use=True), None),
            (replace(ONE, writer=b"rival"), None),
        ):
            selector = serving(TWO)
            self.assertTrue(selector.judge([other, TWO]).problem)
            self.assertEqual(chosen(selector, other, TWO), expected, other)

    def test_own_server_becomes_a_replica(self) -> None:
        """The process moves to the primary, but not to a replica."""
        self.assertEqual(chosen(serving(ONE), replace(ONE, role=ServerRole.WRITABLE_REPLICA), TWO), "two")
        self.assertEqual(chosen(serving(ONE), ONE, replace(TWO, role=ServerRole.WRITABLE_REPLICA)), "one")

    def test_own_server_is_lost(self) -> None:
        """After two primaries, it moves to the one that is behind only if it can write the rest again."""
        for writer, expected in ((b"us", "one"), (b"former", None)):
            selector, behind = serving(TWO), replace(ONE, writer=writer, wal_rows=5)
            chosen(selector, behind, TWO)
            self.assertEqual(chosen(selector, behind), expected)
        self.assertIsNone(chosen(serving(replace(ONE, address="three", server="3")), ONE, TWO))

    def test_lost_node_is_replaced_within_its_cluster(self) -> None:
        """A process whose node is lost continues with another node of the same cluster, not of a separate cluster."""
        node = replace(ONE, is_cluster=True, wal_rows=0)
        separate = replace(node, address="separate", server="2", writer=b"former")
        self.assertEqual(chosen(serving(node), separate, replace(node, address="next")), "next")


class FrozenServerList:
    """The first server does not answer until the test ends."""

    def __init__(self) -> None:
        self.addresses = [uuid4().hex, "two"]
        self.thawed = Event()

    def probe(self, address: str) -> ServerStatus:
        if address != "two":
            self.thawed.wait()
            raise TimeoutError
        return TWO

    def failure(self, answers: Mapping[str, ServerStatus | Exception]) -> Exception:
        return LookupError()


class AnsweringServerList:
    """A URL whose addresses all answer."""

    def __init__(self, *statuses: ServerStatus) -> None:
        self._statuses = {status.address: status for status in statuses}
        self.addresses = list(self._statuses)

    def probe(self, address: str) -> ServerStatus:
        return self._statuses[address]


class FakeSession:
    closed = False

    def abort(self) -> None:
        self.closed = True


class SessionTests(SynchronousTestCase):
    def test_sessions_end_only_on_another_server(self) -> None:
        """If another address of the same server is chosen, the sessions go on."""
        monitor, session = PrimaryMonitor("db", Event()), FakeSession()
        monitor.add(session, monitor.choose(AnsweringServerList(ONE)))
        monitor.begin_serving()
        self.assertEqual(monitor.choose(AnsweringServerList(replace(ONE, address="alias"))), "alias")
        self.assertFalse(session.closed)
        self.assertEqual(monitor.choose(AnsweringServerList(TWO)), "two")
        self.assertTrue(session.closed)


class ProbeTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.servers = FrozenServerList()
        self.addCleanup(self.servers.thawed.set)

    def test_frozen_server(self) -> None:
        """A frozen server is passed over, and only the first connection of the process waits long for it."""
        self.patch(primaries, "ANSWER_S", 0)
        self.assertEqual(PrimaryMonitor("db", Event()).choose(self.servers), "two")
        self.patch(primaries, "ANSWER_S", 3_600)
        self.assertEqual(PrimaryMonitor("db", Event()).choose(self.servers), "two")

    def test_interrupt(self) -> None:
        """A member that stops does not wait for the answers."""
        interrupted = Event()
        interrupted.set()
        self.assertRaises(DatabaseUnavailableError, PrimaryMonitor("db", interrupted).choose, self.servers)
