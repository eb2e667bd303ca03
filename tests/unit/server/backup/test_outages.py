"""What can be restored after the location of the backups was away, or hung."""

from tests.support.selection import slow
from tests.unit.server.backup.shippingcase import ALL_SHIPPED_S, ShippingCase
from twistedkv.server.backup import backlog, shipper


class OutageTests(ShippingCase):
    @slow
    def test_a_long_outage(self) -> None:
        """Memory is limited, the wait is reported, and the gap is named and followed by a snapshot."""
        self.patch(backlog, "MAX_BYTES", 4000)
        leader = self.started(1)
        self.put_and_ship()
        state = self.state()
        away = self.store.rename(self.store.with_name("away"))
        for _ in range(5):
            self.put(5)
            self.run_for(shipper.EVERY_S)
        lost = self.now()
        waiting, failures = (each.samples[0].value for each in self.tasks[leader.member_id][0].collect())
        self.assertTrue(waiting > 50 and failures > 1, (waiting, failures))
        self.run_for(5.0)
        away.rename(self.store)
        self.run_for(5.0)
        self.put_and_ship()
        self.assertEqual(self.restored(), self.state())
        self.assertIn("gap", self.refused("--at", lost))
        self.assertIn("gap", self.refused("--rev", "4"))
        self.assertEqual(self.restored("--index", str(self.spans()[0]["to"]["index"])), state)

    def outage_with_crashes(self, count: int) -> tuple[str, dict[str, object]]:
        """Crash members in turn during a backup outage. Returns a point that their logs have lost, and its state."""
        self.started()
        away = self.store.rename(self.store.with_name("away"))
        self.put(5)
        time, state = self.now(), self.state()
        self.put_and_replicate(50)
        for station in self.running()[:count]:
            self.crash(station)
            self.restart(station)
            self.put_and_replicate()
        away.rename(self.store)
        self.run_for(15.0)
        self.assertEqual(self.restored(), self.state())
        return time, state

    @slow
    def test_one_member_outlasts_an_outage(self) -> None:
        """A member that outlasts an outage ships the changes that the other members lost when they crashed."""
        time, state = self.outage_with_crashes(2)
        self.assertEqual(self.restored("--at", time), state)

    def test_no_member_outlasts_an_outage(self) -> None:
        """The gap is named, and the moments after it can be restored."""
        time, _ = self.outage_with_crashes(3)
        self.assertIn("gap", self.refused("--at", time))

    def test_a_place_that_hangs(self) -> None:
        """Clients are served, another member ships their changes, and a stop does not wait for long."""
        leader = self.started()
        self.threads[leader.member_id].held = True
        self.put(3)
        self.run_for(ALL_SHIPPED_S)
        self.assertEqual(self.restored(), self.state())
        stopping = self.tasks[leader.member_id][0].stopService()
        self.until(lambda: stopping.called, shipper.STOP_S + 0.1)
