"""Who a client is, when a member is shared, and the order of turns."""

from random import Random

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.scheduling.fairness import MEMBER, NEW_IN_A_ROW, SHARED_FOR_S, ContentionDetector, FairQueue, client_of


def queue_of(*items):
    """The first letter of an item is its client."""
    queue = FairQueue()
    for item in items:
        queue.append(item[0], item)
    return queue


def take(queue, count):
    return [queue.popleft() for _ in range(count)]


class ClientTests(SynchronousTestCase):
    def test_the_user_comes_first_and_then_the_certificate(self):
        self.assertEqual(client_of("ann", "one", "192.0.2.1"), client_of("ann", "two", "192.0.2.2"))
        self.assertEqual(client_of("", "one", "192.0.2.1"), client_of("", "one", "192.0.2.2"))
        self.assertNotEqual(client_of("", None, "192.0.2.1"), client_of("", None, "192.0.2.2"))

    def test_no_name_stands_for_another_kind_of_client(self):
        clients = {client_of("x", None, ""), client_of("", "x", ""), client_of("", None, "x"), client_of("", None, "")}
        self.assertEqual(len(clients | {MEMBER}), 5)


class ContentionTests(SynchronousTestCase):
    def setUp(self):
        self.clock = Clock()
        self.contention = ContentionDetector(self.clock.seconds)

    def test_one_client_is_alone(self):
        for client in ("a", MEMBER, "a"):
            self.contention.note(client)
        self.assertFalse(self.contention.is_shared)

    def test_a_second_client_shares_the_member_for_a_while(self):
        self.contention.note("a")
        self.contention.note("b")
        self.clock.advance(SHARED_FOR_S - 0.1)
        self.contention.note("b")
        self.assertTrue(self.contention.is_shared)
        self.clock.advance(0.2)
        self.assertEqual([self.contention.is_shared, self.contention.was_shared], [False, False])


class FairQueueTests(SynchronousTestCase):
    def test_clients_take_turns(self):
        self.assertEqual(take(queue_of("a1", "a2", "a3", "b1", "b2"), 5), ["a1", "b1", "a2", "b2", "a3"])

    def test_a_new_client_goes_before_the_busy_ones(self):
        queue = queue_of(*(client + number for client in "abc" for number in "12345"))
        take(queue, 7)
        queue.append("q", "q1")
        self.assertEqual(queue.popleft(), "q1")

    def test_a_stream_of_new_clients_starves_nobody(self):
        queue = queue_of("a1", "a2", "a3")
        taken = []
        for number in range(3 * (NEW_IN_A_ROW + 1)):
            queue.append(f"new {number}", "new")
            taken += take(queue, 1)
        self.assertEqual([each for each in taken if each != "new"], ["a1", "a2", "a3"])

    def test_one_item_at_a_time_gains_nothing(self):
        queue = queue_of(*["a"] * 100, *["b"] * 100, "s")
        taken = []
        for _ in range(90):
            taken += take(queue, 1)
            if taken[-1] == "s":
                queue.append("s", "s")
        self.assertEqual([taken.count(client) for client in "abs"], [30, 30, 30])

    def test_each_item_leaves_once_and_in_the_order_of_its_client(self):
        dice, queue, lines = Random(1), FairQueue(), {client: [] for client in "abcd"}
        for number in range(3000):
            client, chance = dice.choice("abcd"), dice.random()
            if chance < 0.4:
                queue.append(client, (client, number))
                lines[client].append((client, number))
            elif chance < 0.5:
                queue.appendleft(client, (client, number))
                lines[client].insert(0, (client, number))
            elif queue:
                item = queue.popleft()
                self.assertEqual(item, lines[item[0]].pop(0))
            self.assertEqual((len(queue), queue.waiting(client)), (sum(map(len, lines.values())), len(lines[client])))

    def test_empty(self):
        queue = queue_of("a1")
        queue.popleft()
        self.assertRaises(IndexError, queue.popleft)
