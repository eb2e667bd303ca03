"""Recipes with python-etcd 0.4.5 and the v2 API over mutual TLS: locks and elections.

python-etcd has no election: ``Client.election`` raises, because etcd 2.0 removed the API for it. Both usual recipes are
implemented here: a key with a TTL that is created with ``prevExist=false`` and refreshed with ``prevValue``, and a
queue of in-order keys of which the first one leads.
"""

import contextlib  # not its names: trial takes a module's "suppress" for a setting of its own
import time
from threading import Event
from typing import Any

import etcd

from tests.support.clients.etcdctlv2 import wait_for_watchers, watchers
from tests.support.clients.pythonetcd import Aside, PythonEtcdCase
from tests.support.servers.launchers.cluster import until


class RecipeTests(PythonEtcdCase):
    """Common recipes."""

    def test_lock(self) -> None:
        """A lock has one holder. A waiting client gets it when it is released, and the holder can extend its TTL."""
        mine, yours = self.lock("one", self.client), self.lock("one", self.new_client())
        self.assertTrue(mine.acquire(lock_ttl=60))
        self.assertTrue(mine.is_acquired)
        self.assertFalse(yours.acquire(blocking=False, lock_ttl=60))
        self.assertFalse(yours.is_acquired)
        self.assertTrue(mine.acquire(lock_ttl=300))  # once more is to renew it
        self.assertLess(abs(self.client.read(mine.lock_key).ttl - 300), 5)
        restarted = self.lock("one", self.new_client())
        restarted.uuid = mine.uuid  # as a process that comes back and knows its id
        self.assertTrue(restarted.acquire(blocking=False, lock_ttl=None))
        with self.assertRaises(ValueError):
            self.lock("one", self.client).uuid = "nobody's"
        waiting = Aside(lambda: yours.acquire(lock_ttl=60))
        wait_for_watchers(self.server, 1)
        mine.release()
        self.assertTrue(waiting.result())
        self.assertTrue(yours.is_acquired)
        self.assertFalse(mine.is_acquired)
        yours.release()
        with self.lock("one", self.client) as held:
            self.assertTrue(held.is_acquired)
            self.assertIsNone(self.client.read(held.lock_key).ttl)
        self.assertFalse(held.is_acquired)

    def test_lost_lock(self) -> None:
        """A lock is lost when its TTL has passed, and the next client gets it. A place in the queue is lost as well."""
        mine, yours, late = (self.lock("lost", self.new_client()) for _ in range(3))
        self.assertTrue(mine.acquire(lock_ttl=3))
        self.assertFalse(late.acquire(blocking=False, lock_ttl=1))
        waiting = Aside(lambda: yours.acquire(lock_ttl=60))
        began_s = time.monotonic()
        wait_for_watchers(self.server, 1)
        self.assertTrue(mine.is_acquired)
        self.assertTrue(waiting.result())
        self.assertLess(time.monotonic() - began_s, 20)
        self.assertFalse(mine.is_acquired)
        self.assertTrue(yours.is_acquired)
        self.assertFalse(late._find_lock())
        with self.assertRaises(etcd.EtcdLockExpired):
            late._get_locker()
        mine.release()  # of what it does not have any more: no error, and nobody else's loss
        self.assertTrue(yours.is_acquired)
        yours.release()

    def test_lock_excludes(self) -> None:
        """Four clients increment a counter under a lock, by reading and writing, without losing an update."""
        counter = self.root + "/counter"
        self.client.write(counter, "0")

        def count() -> None:
            client = self.new_client()
            for _ in range(5):
                lock = self.lock("count", client)
                lock.acquire(lock_ttl=60)
                before = int(client.read(counter).value)
                client.write(counter, str(before + 1))
                lock.release()

        for each in [Aside(count) for _ in range(4)]:
            each.result()
        self.assertEqual(self.client.read(counter).value, "20")

    def test_election_by_ttl(self) -> None:
        """The client that creates the key leads as long as it refreshes the key. When it stops, another one leads."""
        key = self.root + "/leader"

        def campaign(name: str) -> Any:
            client = self.new_client()
            while True:
                try:
                    return client.write(key, name, ttl=3, prevExist=False)
                except etcd.EtcdAlreadyExist as error:
                    try:
                        client.watch(key, index=error.payload["index"] + 1)
                    except etcd.EtcdEventIndexCleared:
                        continue  # more has happened in between than is kept: campaign again

        won = campaign("first")
        others = [Aside(lambda name=name: campaign(name)) for name in ("second", "third")]
        wait_for_watchers(self.server, 2)
        passing = Event()  # which nobody sets: time that passes
        passing.wait(1.5)
        self.client.refresh(key, 3, prevValue="first")
        passing.wait(1.7)
        self.assertEqual(self.client.read(key).createdIndex, won.createdIndex)  # without the refresh it were gone
        self.assertEqual(watchers(self.server), 2)  # and nobody was woken by that
        until("the next leader", lambda: not all(each.is_alive() for each in others))
        with self.assertRaises((etcd.EtcdCompareFailed, etcd.EtcdKeyNotFound)):
            self.client.refresh(key, 3, prevValue="first")  # who led before cannot go on
        with contextlib.suppress(etcd.EtcdKeyNotFound):  # if this comes so late that it lost its lead by itself
            self.client.delete(key)  # the second leader resigns
        self.assertEqual({each.result().value for each in others}, {"second", "third"})

    def test_election_by_order(self) -> None:
        """The client with the first in-order key leads, and each other client only watches the key before its own."""
        queue = self.root + "/election"
        candidates = [(client := self.new_client(), client.write(queue, str(n), append=True)) for n in range(4)]

        def lead(client: Any, mine: Any) -> None:
            while True:
                line = list(client.read(queue, sorted=True).leaves)
                place = [each.key for each in line].index(mine.key)
                if place == 0:
                    return
                client.watch(line[place - 1].key, index=line[place - 1].modifiedIndex + 1)

        waiting = [Aside(lambda each=each: lead(*each)) for each in candidates]
        led = []
        for number, (client, mine) in enumerate(candidates):
            waiting[number].result()
            wait_for_watchers(self.server, 3 - number)  # the others wait, and each for another key
            led.append(mine.value)
            client.delete(mine.key)
        self.assertEqual(led, ["0", "1", "2", "3"])

    def lock(self, name: str, client: Any) -> Any:
        """Create a lock that is released at the end of the test."""
        client._lock_prefix = self.root + "/_locks"
        return etcd.Lock(client, name)
