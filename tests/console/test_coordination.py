"""Leases, locks and elections in the console."""

from playwright.sync_api import expect

from tests.console.browser import SharedServerCase
from tests.support.servers.cases.console import PASSWORD
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.keys import FROM_KEY


class QueueTests(SharedServerCase):
    def test_who_holds(self) -> None:
        """The oldest key holds a lock or leads, the others wait in order, and the next one follows."""
        self.grant(0x30, ["backup/30"])
        self.grant(0x20, ["backup/20"])
        self.grant(0x10, ["leader/10"], value="<b>host-1</b>")
        self.put_all({"blocked/README": "x"})
        self.grant(0x40, ["blocked/40"])
        page = self.open_page(f"{self.address}#/coordination")
        lock = page.get_by_role("listitem").filter(has=page.get_by_role("heading", name="backup Lock"))
        expect(lock).to_contain_text("Held by lease 0000000000000030 1 h")
        expect(lock.get_by_text("1 waiting")).to_be_visible()
        expect(lock.get_by_role("listitem")).to_contain_text("lease 0000000000000020")
        expect(lock).to_contain_text("since 20")
        election = page.get_by_role("listitem").filter(has=page.get_by_role("heading", name="leader Election"))
        expect(election).to_contain_text("Led by <b>host-1</b> lease 0000000000000010")
        blocked = page.get_by_role("listitem").filter(has=page.get_by_role("heading", name="blocked"))
        expect(blocked).to_contain_text("Blocked by blocked/README a key without a lease")
        expect(blocked.get_by_text("1 waiting")).to_be_visible()
        self.call(pb.LeaseRevokeRequest(ID=0x30))
        expect(lock).to_contain_text("Held by lease 0000000000000020")
        expect(lock).not_to_contain_text("waiting")
        self.call(pb.DeleteRangeRequest(key=b"backup/20"))  # released, but its lease is still alive
        expect(lock).to_have_count(0)

    def test_consul_locks(self) -> None:
        """A lock of Consul's API names its session, a lock delay has no holder, and revoking warns of the loss."""
        self.put("consul/sessions/s1", '{"Name": "<b>deploy</b>", "Node": "n1"}')
        self.grant(1, ["consul/key-locks/app/leader"], value="s1")
        self.grant(2, ["consul/key-locks/app/leader/old"])
        self.grant(3, ["jobs/3"])
        page = self.open_page(f"{self.address}#/coordination")
        locks = page.locator(".queue")
        expect(locks).to_contain_text(["Held by session <b>deploy</b> on n1", "lock delay", "Held by lease"])
        expect(locks.first).to_contain_text("since 20")
        by_key = "async () => (await import('./server/api.js')).ask('queues', { names: [btoa('app/leader')] })"
        self.assertEqual(page.evaluate(by_key)[0]["count"], 1)
        self.call(pb.DeleteRangeRequest(key=b"consul/key-locks/app/leader/old"))
        expect(locks).to_have_count(2)
        page.get_by_role("button", name="Revoke lease 0000000000000001").click()
        expect(page.get_by_role("dialog")).to_contain_text("loses its lock")

    def test_since_when(self) -> None:
        """The time is that at which a program got the lock, not that at which it began to wait. After a compaction, the
        page says that it was earlier."""
        self.grant(1, ["backup/1"])
        self.grant(2, ["backup/2"])
        self.grant(3, ["other"])
        joined = self.call(pb.RangeRequest(key=b"backup/2")).kvs[0].create_revision
        self.call(pb.LeaseRevokeRequest(ID=1))
        held = self.call(pb.RangeRequest(key=b"x")).header.revision
        self.grant(4, ["another"])
        page = self.open_page(f"{self.address}#/coordination")
        found = page.evaluate(
            "async revision => (await import('./server/api.js')).ask('holding', { name: btoa('backup'), revision })",
            str(joined),
        )
        self.assertEqual((found["revision"], found["isEarlier"]), (str(held), False))
        newest = self.call(pb.RangeRequest(key=b"x")).header.revision
        self.call(pb.CompactionRequest(revision=newest))
        page.reload()
        lock = page.get_by_role("listitem").filter(has=page.get_by_role("heading", name="backup Lock"))
        expect(lock).to_contain_text("since before 20")


class LeaseTests(SharedServerCase):
    def test_revoke(self) -> None:
        """The dialog lists the keys that are deleted with the lease."""
        self.grant(0xAB, ["services/1", "services/2"])
        page = self.open_page(f"{self.address}#/coordination")
        expect(page.get_by_text("of 1 h 23 min left")).to_be_visible()
        self.put_all({"services/1": "no longer attached"})
        self.press("Revoke lease 00000000000000ab")
        dialog = page.get_by_role("dialog")
        expect(dialog.get_by_role("listitem")).to_have_text("services/2")
        dialog.get_by_role("button", name="Revoke and delete 1 key").click()
        expect(page.get_by_text("There are no leases.")).to_be_visible()
        expect(page.get_by_role("region", name="Leases", exact=True)).to_be_focused()
        left = self.call(pb.RangeRequest(key=b"services/", range_end=b"services0"))
        self.assertEqual([pair.key for pair in left.kvs], [b"services/1"])

    def test_search(self) -> None:
        """The search finds each key of a lease with many, also one that is attached later."""
        self.grant(1, [f"many/{number:02}" for number in range(30)] + ["zone/Über"])
        self.grant(2, ["other"])
        self.put("later")
        page = self.open_page(f"{self.address}#/coordination")
        leases = page.locator(".lease")
        expect(leases).to_have_count(2)
        for typed, key in (("üBER", "zone/Über"), ("many/29", "many/29")):
            page.get_by_role("searchbox").fill(typed)
            expect(leases).to_contain_text([key])
        page.get_by_role("searchbox").fill("later")
        expect(page.get_by_role("region", name="Leases", exact=True)).to_contain_text("No matches")
        self.call(pb.PutRequest(key=b"later", lease=2))
        expect(leases).to_contain_text(["later"])

    def test_restricted_user(self) -> None:
        """A user who may not list the leases can still see the locks that it may read. To revoke a lease, a user needs
        permission to write its keys."""
        self.start_server(plaintext=True)
        self.grant(0x20, ["locks/backup/20"])
        self.grant(0x30, ["secret/30"])
        permission = Permission(key=b"locks/", range_end=b"locks0")
        others = Permission(key=FROM_KEY, range_end=FROM_KEY)
        writable = Permission(permType=Permission.WRITE, key=b"secret/", range_end=b"secret0")
        self.add_users(alice=[permission], bob=[others, writable])
        page = self.open_console("--user", f"alice:{PASSWORD}", view="coordination")
        expect(page.get_by_text("You do not have permission to list leases")).to_be_visible()
        page.get_by_role("searchbox").fill("secret")
        expect(page.locator(".queue")).to_contain_text("permission")
        expect(page.get_by_role("alert")).to_have_count(0)
        page.get_by_role("searchbox").fill("locks/backup")
        expect(page.get_by_text("Held by lease 0000000000000020")).to_be_visible()

        page = self.open_console("--user", f"bob:{PASSWORD}", view="coordination")
        expect(page.locator(".lease")).to_have_count(2)
        expect(page.get_by_role("button", name="Revoke")).to_have_accessible_name("Revoke lease 0000000000000030")
