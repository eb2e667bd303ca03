"""Deleted keys are found and brought back, and lists of the past say how far back they have looked."""

from playwright.sync_api import expect

from tests.console.browser import BrowserCase, SharedServerCase
from tests.support.servers.cases.console import PASSWORD
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission

KEYS = {f"shop/{folder}/{number}": str(number) for folder in "ab" for number in range(4)}


class DeletedTests(SharedServerCase):
    def delete_in_steps(self):
        for folder in (b"shop/a", b"shop/b"):
            self.call(pb.PutRequest(key=b"other"), pb.DeleteRangeRequest(key=folder + b"/", range_end=folder + b"0"))

    def test_bring_back(self):
        """A deletion of several transactions is one entry, which brings back all keys, and then says so."""
        self.open_with(KEYS)
        self.delete_in_steps()
        self.page.get_by_role("link", name="Go back in time").click()
        entries = self.page.locator(".deletions li")
        expect(entries).to_contain_text(["shop/, 8 keys"])
        expect(self.page.locator(".deletions .searched")).to_contain_text("compacted")
        expect(entries.locator("p")).to_have_count(0)  # the keys were written after the compaction
        entries.get_by_role("button").click()
        self.confirm("Restore 8 keys")
        expect(entries).to_contain_text(["already restored"])
        self.assertEqual({key: self.value_of(key) for key in KEYS}, KEYS)

    def test_defaults_written_since(self):
        """Keys that a program has created again with other values can be restored, or left as they are."""
        self.open_with(KEYS)
        self.delete_in_steps()
        self.put_all(dict.fromkeys(KEYS, "default"))
        self.page.get_by_role("link", name="Go back in time").click()
        entries = self.page.locator(".deletions li")
        entries.get_by_role("button").click()
        expect(self.dialog()).to_contain_text("8 to change")
        self.dialog().get_by_role("checkbox").check()
        expect(self.dialog().get_by_role("list", name="Changes")).to_have_count(0)
        self.dialog().get_by_role("checkbox").uncheck()
        self.confirm("Restore 8 keys")
        expect(entries).to_contain_text(["already restored"])
        self.assertEqual({key: self.value_of(key) for key in KEYS}, KEYS)
        self.put("shop/a/0", "default")
        expect(entries.get_by_role("button")).to_be_visible()

    def test_link_from_the_first_page(self):
        """The last transaction of a deletion leads to the moment before the first one."""
        self.open_with(KEYS)
        self.delete_in_steps()
        self.page.locator(".latest").get_by_role("link", name="shop/b/").click()
        expect(self.page.get_by_text("deleted since")).to_have_count(len(KEYS))


class IncompleteTests(BrowserCase):
    def test_look_further(self):
        """Changes that a first glance did not reach are found on request, also for a restricted user."""
        self.start_server()
        self.put("services/web/a", "a.example:80")
        self.call(pb.DeleteRangeRequest(key=b"services/web/a"))
        self.add_users(alice=[Permission(key=b"services/", range_end=b"services0")])
        page = self.open_console(f"--user=alice:{PASSWORD}")

        def stop_early(route):
            """As after 10,000 other writes."""
            searched = {"oldest": "4", "time": 0, "end": "distance", "done": 1, "of": 1}
            route.fulfill(json={"revision": "3", "changes": [], "searched": searched})

        page.route("**/service-changes", stop_early)
        page.evaluate("location.hash = '#/keys/services/'")
        self.open_time_panel().get_by_text("Recently deleted").click()
        expect(page.locator(".deletions li")).to_contain_text(["services/web/a"])
        expect(page.locator(".deletions").get_by_role("button")).to_have_count(0)  # she may only read
        page.get_by_role("link", name="Services", exact=True).click()
        expect(page.locator(".lately .searched")).to_contain_text("revision 4")
        self.press("Search further back")
        expect(page.locator(".lately li")).to_contain_text(["unavailable web", "registered web"])
        expect(page.locator(".lately .searched")).to_have_count(0)
