"""The search in values, values that look like secrets, and the authors of changes."""

from typing import Final

from playwright.sync_api import expect

from tests.console.browser import NARROW, BrowserCase, SharedServerCase
from tests.support.servers.cases.console import PASSWORD, MemberConsoleCase
from twistedkv.pb import rpc_pb2 as pb

MARKUP: Final = "<img src=x onerror=alert(1)>"


class SearchTests(SharedServerCase):
    def search(self, words: str) -> None:
        self.page.get_by_role("searchbox").fill(words)
        self.page.keyboard.press("Enter")

    def test_values(self) -> None:
        """Words are found in names and values, and marked. The value of a secret appears only when it is asked for."""
        pairs = {f"Ärzte/{MARKUP}": f"{MARKUP} DB-7.internal", "b/password": "hunter2@db-7.internal", "c": "db-8"}
        self.open_with(pairs, size=NARROW)
        rows, marks = self.page.get_by_role("treeitem"), self.page.locator("mark")
        self.search("db-7.internal")
        expect(rows).to_have_count(2)
        expect(marks).to_have_text(["DB-7.internal"])
        self.assertNotIn("hunter2", self.page.content())
        self.page.get_by_role("tree").get_by_role("button", name="Show the value").press("Enter")
        expect(rows.first).to_contain_text("hunter2@db-7.internal")
        expect(rows.first).to_be_focused()
        self.search("<IMG ärzte db-")
        expect(rows).to_have_count(1)
        expect(marks.first).to_have_text("<img")
        self.assertEqual(self.page.locator("main img").count(), 0)

    def test_cancel(self) -> None:
        """Cancel ends the request, and the search can be continued."""
        self.open_with({"a": "needle", "b": ""})
        expect(self.row("b")).to_be_visible()
        self.server.pause()
        self.addCleanup(self.server.resume)
        with self.page.expect_request("**/search"):
            self.search("needle")
        with self.page.expect_event("requestfailed", lambda request: request.url.endswith("/search")):
            self.press("Cancel")
        self.server.resume()
        self.press("Resume")
        expect(self.page.locator("mark")).to_have_text("needle")
        expect(self.page.get_by_role("progressbar")).to_have_count(0)

    def test_empty_cluster(self) -> None:
        """A cluster without keys offers to create one."""
        self.open_with({})
        self.press("Create the first key")
        expect(self.dialog().get_by_label("Name")).to_be_visible()


class SecretTests(SharedServerCase):
    def test_changes_and_history(self) -> None:
        """No old or new value of a secret is in the page before a click. A deletion leads to the key's history."""
        self.open_page(f"{self.address}#/changes")
        for value in ("hunter1", "hunter2"):
            self.put("db/password", value)
        self.put(MARKUP, MARKUP)
        entries = self.page.get_by_role("listitem")
        expect(entries).to_have_count(3)
        self.assertNotIn("hunter", self.page.content())
        self.assertEqual(self.page.locator("main img").count(), 0)
        entries.last.get_by_role("button").click()
        expect(entries.last).to_contain_text("hunter1")
        self.delete("db/password")
        self.page.get_by_role("link", name="history of db/password").click()
        hidden = self.page.locator(".compared").get_by_role("button", name="Show the value")
        expect(hidden).to_be_visible()
        self.assertNotIn("hunter", self.page.content())
        expect(self.page.get_by_role("columnheader", name="Author")).to_have_count(0)
        self.page.get_by_role("button", name="Restore").last.click()
        expect(self.dialog().get_by_role("button", name="Show the value")).to_be_visible()
        self.assertNotIn("hunter", self.page.content())
        self.page.keyboard.press("Escape")
        hidden.click()
        expect(self.page.locator(".compared")).to_contain_text("hunter2")


class AuthorTests(MemberConsoleCase, BrowserCase):
    def test_restricted_user(self) -> None:
        """A user sees who changed a key, and searches only what the user may read. The questions are not audited."""
        self.call(pb.AuthUserAddRequest(name=MARKUP, password=PASSWORD))
        self.enable_authentication()
        self.act_as("root")
        self.call(pb.AuthUserGrantRoleRequest(user=MARKUP, role="root"))
        self.act_as(MARKUP)
        self.put("config/web", "x")
        page = self.open_console("--user", f"alice:{PASSWORD}")
        page.get_by_role("searchbox").fill("web x")
        page.keyboard.press("Enter")
        expect(page.get_by_role("status").filter(has_text="1 key found")).to_be_visible()
        page.get_by_role("treeitem").click()
        page.get_by_role("tab", name="History").click()
        authors = page.locator(".revisions .author")
        expect(authors.first).to_have_text(MARKUP)
        expect(authors.last).to_be_empty()  # Authentication was not enabled yet.
        self.assertEqual([each for each in self.audited(self.audit) if "History/" in each["method"]], [])
