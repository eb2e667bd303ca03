"""How the page follows changes of keys."""

import re

from playwright.sync_api import APIResponse, Route, expect

from tests.console.browser import SharedServerCase
from twistedkv.pb.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)


class LiveTests(SharedServerCase):
    def test_changes(self) -> None:
        """Changes by others appear and are marked; deleted keys disappear."""
        self.open_with({"a/1": "1", "b": "1"})
        self.row("a/").click()
        self.put("a/2", "x")
        expect(self.row("2")).to_have_class("row key is-changed")
        expect(self.row("a/")).to_contain_text("2 keys")
        expect(self.row("2")).to_have_class("row key ")
        self.delete("a/1")
        expect(self.row("1")).to_have_count(0)
        self.put("new/1", "four")
        self.put("new/2", "four")
        expect(self.row("new/")).to_contain_text("2 keys, 18 B")
        self.row("b").click()
        self.put("b", "other")
        expect(self.page.locator(".value")).to_have_text("other")

    def test_many_changes(self) -> None:
        """After more changes than the page gets, it reads the keys again."""
        self.open_with({"a/1": "1"})
        expect(self.row("a/")).to_contain_text("1 key, 4 B")
        puts = [PutRequest(key=key.encode()) for key in ("Skipped", "a/2", *(f"b/{number}" for number in range(120)))]
        self.call(TxnRequest(success=[RequestOp(request_put=each) for each in puts]))
        expect(self.row("Skipped")).to_be_visible(timeout=20_000)
        expect(self.row("a/")).to_contain_text("2 keys, 7 B")

    def test_large_folder(self) -> None:
        """All pages of a folder that were loaded follow the store."""
        self.open_with({f"a/{number:03}": "" for number in range(300)})
        self.row("a/").click()
        rows = self.page.get_by_role("treeitem")
        for count in range(31, 301, 30):
            expect(rows.nth(count - 1)).to_be_attached()
            self.page.get_by_role("tree").locator(":scope > :last-child").evaluate("row => row.scrollIntoView()")
        expect(rows).to_have_count(301)
        self.call(DeleteRangeRequest(key=b"a/", range_end=b"a/250"))
        expect(rows).to_have_count(51)
        self.call(DeleteRangeRequest(key=b"a/", range_end=b"a0"))
        expect(rows).to_have_count(0)

    def test_search_results(self) -> None:
        """Found keys follow their values. After more changes than the page gets, it offers to search again."""
        self.open_with({f"a/{number:03}": "needle" for number in range(150)} | {"b": "hay", "c": "needle"})
        rows = self.page.get_by_role("treeitem")
        expect(rows).to_have_count(3)
        self.page.get_by_role("searchbox").fill("needle")
        self.page.keyboard.press("Enter")
        expect(rows).to_have_count(151)
        self.put("b", "a needle")
        self.put("c", "hay")
        expect(rows.last).to_contain_text("a needle")
        expect(rows).to_have_count(151)
        self.call(DeleteRangeRequest(key=b"a/", range_end=b"a0"))
        expect(rows).to_have_count(1)
        self.press("Search again")
        expect(self.page.get_by_role("button", name="Search again")).to_have_count(0)

    def test_ages(self) -> None:
        """The time since a change grows while the page is open."""
        self.open_with({"k": ""})
        self.row("k").click()
        detail = self.page.get_by_role("region", name="Selection")
        expect(detail).to_contain_text(re.compile(r"just now|\d s ago"))
        expect(detail).to_contain_text(re.compile(r"\d\d s ago"))

    def test_late_answer(self) -> None:
        """An answer that comes late does not replace a newer value."""
        self.open_with({"k": "old"})
        late: list[tuple[Route, APIResponse]] = []

        def hold(route: Route) -> None:
            late.append((route, route.fetch()))
            self.put("k", "new")

        self.page.route("**/kv/range", hold, times=1)
        self.row("k").click()
        value = self.page.locator(".value")
        expect(value).to_have_text("new")
        (route, response), *_ = late
        with self.page.expect_request_finished(lambda request: request == route.request):
            route.fulfill(response=response)
        self.page.evaluate("new Promise(requestAnimationFrame)")
        self.assertEqual(value.inner_text(), "new")

    def test_log(self) -> None:
        """The view of changes lists them, newest first, for a prefix."""
        self.open_with({})
        self.page.get_by_role("link", name="Changes").click()
        expect(self.page.get_by_text("Changes appear here")).to_be_visible()
        for key, value in (("a", "1"), ("a", "2"), ("b", "3")):
            self.put(key, value)
        self.delete("a")
        entries = self.page.get_by_role("listitem")
        expect(entries).to_have_count(4)
        expect(entries.first).to_contain_text("deleted a")
        self.page.get_by_role("searchbox").fill("b")
        expect(entries).to_have_count(1)
        expect(entries.first).to_contain_text("created b 3")

    def test_repeats(self) -> None:
        """Earlier and new changes of one key share a line, in the overview and in the log."""
        self.put("rare")
        for number in range(20):
            self.put("job", str(number))
        self.open_with({})
        for count, view, lines in ((19, "Keys", ".latest li"), (20, "Changes", ".log li")):
            self.page.get_by_role("link", name=view, exact=True).click()
            repeated = self.page.locator(lines).filter(has_text="changed job")
            expect(repeated).to_contain_text(f"{count} times")
            self.put("job", view)
            expect(repeated).to_contain_text(f"{count + 1} times")
            expect(repeated).to_contain_text(view)
            expect(self.page.locator(lines).nth(2)).to_contain_text("created rare")

    def test_earlier_changes(self) -> None:
        """The view of changes begins with those that were made before it was opened and are not compacted."""
        self.put_all(dict.fromkeys("abcd", "1"))
        self.open_with({})
        revision = self.call(RangeRequest(key=b"b")).kvs[0].mod_revision
        self.call(CompactionRequest(revision=revision))
        self.page.get_by_role("link", name="Changes").click()
        entries = self.page.get_by_role("listitem")
        expect(entries).to_have_count(2)
        expect(entries.first).to_contain_text("created d 1")
        self.delete("a")
        expect(entries).to_have_count(3)
        expect(entries.first).to_contain_text("deleted a")

    def test_earlier_changes_fail(self) -> None:
        """If the earlier changes cannot be read, the view says so, and can try again."""
        self.open_with({"a": "1"})
        self.page.route("**/past-changes", lambda route: route.abort())
        self.page.get_by_role("link", name="Changes").click()
        alert = self.page.get_by_role("alert")
        expect(alert).to_be_visible()
        entries = self.page.get_by_role("listitem")
        expect(entries).to_have_count(0)
        self.page.unroute("**/past-changes")
        self.press("Load from the history")
        expect(entries).to_contain_text(["created a 1"])
        expect(alert).to_have_count(0)

    def test_expired(self) -> None:
        """The time left of a lease is shown. When it has run out, the key disappears, and can be created again."""
        self.grant(1, ["k"], ttl_s=3)
        self.grant(2, ["other"], ttl_s=1000)
        self.open_page(f"{self.address}#/keys/k")
        expect(self.row("other")).to_contain_text(re.compile(r"16 min \d+ s left"))
        expect(self.page.get_by_text("This key does not exist")).to_be_visible()
        expect(self.row("k")).to_have_count(0)
        expect(self.page.get_by_role("button", name="Create")).to_be_visible()

    def test_outage(self) -> None:
        """The page says that the cluster is away, and goes on when it is back."""
        self.open_with({"a": "1"})
        self.row("a").click()
        expect(self.page.locator(".value")).to_have_text("1")
        self.server.kill9()
        expect(self.page.get_by_role("alert")).to_contain_text("Live updates are unavailable")
        self.page.get_by_role("tab", name="History").click()
        self.server.start()
        self.use(self.server)  # the old client would wait before it connects again
        expect(self.page.get_by_role("alert")).to_have_count(0)
        expect(self.page.locator(".revisions tbody tr")).to_have_count(1)
        self.page.get_by_role("tab", name="Value").click()
        self.put("a", "2")
        expect(self.page.locator(".value")).to_have_text("2")
