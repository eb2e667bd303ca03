"""How the parts of a member share its memory."""

from collections import Counter
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.config.memory import BASE_BYTES, MemoryLimit
from twistedkv.config.memoryaccount import MemoryAccount, Part

MIB = 1 << 20


class AccountTests(SynchronousTestCase):
    def begin(self, room_mib):
        self.account, self.used = MemoryAccount(MemoryLimit(BASE_BYTES + room_mib * MIB)), Counter()
        for part in Part:
            self.account.add(part, lambda part=part: self.used[part])

    def grow(self, part):
        """Add a MiB to a part if the account allows that."""
        if part is Part.KEYS:
            fits = self.used[part] + MIB <= self.account.data_room_bytes(is_alone=True)
        else:
            fits = self.account.admits(part, MIB)
        self.used[part] += fits * MIB
        return fits

    def fill(self, part):
        while self.grow(part):
            pass
        return self.used[part] // MIB

    def test_leaked_watches_stop_neither_writes_nor_connections(self):
        """This is the example in DESIGN.md."""
        self.begin(480)
        self.used[Part.KEYS] = 200 * MIB
        self.assertEqual([self.fill(part) for part in (Part.WATCHES, Part.KEYS, Part.CONNECTIONS)], [165, 242, 30])

    def test_a_full_member_accepts_further_connections(self):
        self.begin(480)
        self.used[Part.CONNECTIONS] = 150 * MIB
        self.fill(Part.KEYS)
        self.assertEqual(self.fill(Part.CONNECTIONS), 165)

    def test_any_mixture_leaves_room_for_requests(self):
        random = Random(1)
        for _ in range(20):
            self.begin(96)
            parts = [Part.KEYS, Part.WATCHES, Part.CONNECTIONS]
            for part in random.choices(parts, [random.random() ** 3 for _ in parts], k=300):
                self.grow(part)
            _, watches, connections = (self.fill(part) for part in parts)
            self.assertTrue(watches >= 3 and connections >= 6)
            self.assertGreaterEqual(self.account.free_bytes, 7 * MIB)

    def test_a_cluster_can_hold_its_data_twice(self):
        for room_mib in (96, 352, 1888):
            self.begin(room_mib)
            self.assertIn(self.account.data_room_bytes(is_alone=False) * 100 // (room_mib * MIB), range(41, 48))

    def test_buffers_shrink_as_the_room_fills(self):
        """Under 256 MiB, a buffer has an eighth of its full size. What it holds itself does not lower its allowance."""
        self.begin(128)
        found = []
        for self.used[Part.KEYS], self.used[Part.EVENTS] in (
            (0, 0),
            (108 * MIB, 0),
            (108 * MIB, 9 * MIB),
            (1 << 30, 0),
        ):
            found.append(self.account.allowance(256 * MIB, self.used[Part.EVENTS]) // MIB)
        self.assertEqual(found, [32, 10, 10, 4])

    def test_without_a_hard_limit_nothing_is_refused(self):
        for account in (MemoryAccount(), MemoryAccount(MemoryLimit(MIB, "memory.high", above=MemoryLimit()))):
            account.add(Part.KEYS, lambda: 1 << 40)
            self.assertTrue(account.admits(Part.WATCHES, 1 << 30))
            self.assertEqual(account.allowance(MIB, 0), MIB)
            self.assertGreater(account.data_room_bytes(is_alone=False), 1 << 40)
