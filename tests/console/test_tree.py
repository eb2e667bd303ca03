"""The tree and the list of keys."""

from playwright.sync_api import expect

from tests.console.browser import NARROW, SharedServerCase
from twistedkv.pb.rpc_pb2 import (
    PutRequest,
    RangeRequest,
)


class TreeTests(SharedServerCase):
    def test_open_levels_after_a_list(self) -> None:
        """Levels that were open have their keys again when the tree returns."""
        self.open_with({"a/b": "1"})
        self.row("a/").click()
        for choice, row in (("List", "a/b"), ("Tree", "b")):
            self.page.get_by_role("button", name=choice, exact=True).click()
            expect(self.row(row)).to_be_visible()

    def test_levels(self) -> None:
        """Levels open by a click, show what is below them, and a key shows its value, which is never taken as HTML.

        The key is still open after a look at another view. Another click on the tab closes it.
        """
        self.open_with({"config/web/port": "8080", "config/web/<b>name": "<script>x()</script>", "top": "1"})
        expect(self.row("config/")).to_contain_text("2 keys, 57 B")
        self.row("config/").click()
        self.row("web/").click()
        self.row("port").click()
        expect(self.page.locator(".value")).to_have_text("8080")
        self.row("<b>name").click()
        expect(self.page.locator(".value")).to_have_text("<script>x()</script>")
        expect(self.page.get_by_role("heading", name="config/web/<b>name")).to_be_visible()
        for view in ("Cluster", "Keys"):
            self.page.get_by_role("link", name=view, exact=True).click()
        expect(self.page.locator(".value")).to_have_text("<script>x()</script>")
        expect(self.row("port")).to_be_visible()
        self.page.get_by_role("link", name="Keys", exact=True).click()
        expect(self.page.get_by_text("Go back in time")).to_be_visible()

    def test_keyboard(self) -> None:
        """The tree is used with the arrow keys, and the search with a slash. Shortcuts work on a radio button, too."""
        self.open_with({"a/b/c": "deep", "a/d": "1", "x": "2"})
        self.row("a/").focus()
        for name in ("b/", "c"):
            self.page.keyboard.press("ArrowRight")
            expect(self.row(name)).to_be_visible()
            self.page.keyboard.press("ArrowRight")
            expect(self.row(name)).to_be_focused()
        self.page.keyboard.press("Enter")
        expect(self.page.locator(".value")).to_have_text("deep")
        for key in ("ArrowLeft", "ArrowLeft"):
            self.page.keyboard.press(key)
        expect(self.row("c")).to_have_count(0)
        self.page.keyboard.press("End")
        expect(self.row("x")).to_be_focused()
        self.page.get_by_role("radio").last.click()
        self.page.keyboard.press("/")
        self.page.keyboard.type("a/d")
        expect(self.page.get_by_role("treeitem")).to_have_count(1)

    def test_list(self) -> None:
        """A list has all keys of a prefix, and more of them when it is scrolled."""
        self.open_with({f"a/{number:03}": "" for number in range(450)} | {"b": ""})
        self.press("List")
        expect(self.row("a/000")).to_be_visible()
        self.page.get_by_role("searchbox").fill("a/4")
        expect(self.page.get_by_role("treeitem")).to_have_count(50)
        self.page.get_by_role("searchbox").fill("")
        expect(self.page.get_by_role("treeitem")).to_have_count(200)
        for last in ("a/399", "b"):  # the next page may follow at once
            self.page.locator(".browser").evaluate("element => element.scrollTo(0, element.scrollHeight)")
            expect(self.row(last)).to_be_attached()
        expect(self.page.get_by_role("treeitem")).to_have_count(451)

    def test_search_inside_names(self) -> None:
        """A key is found by any part of its name, and the names in a search are whole."""
        self.open_with({"config/web/smtp_host": "mail", "config/web/port": "1", "SMTP": "2", "other": "3"})
        search = self.page.get_by_role("searchbox")
        search.fill("config/we")
        expect(self.row("web/")).to_be_visible()
        search.fill("smtp")
        expect(self.page.get_by_text("No keys have this prefix")).to_be_visible()
        search.press("Enter")
        expect(self.page.get_by_role("treeitem")).to_have_text(["SMTP", "config/web/smtp_host"])
        self.put("my/smtp", "x")
        self.put("my/other", "x")
        expect(self.page.get_by_role("treeitem")).to_have_count(3)
        search.press("ArrowDown")
        self.page.keyboard.press("ArrowDown")
        self.page.keyboard.press("Enter")
        expect(self.page.locator(".value")).to_have_text("mail")

    def test_long_search(self) -> None:
        """A search in all names shows that it runs, and ends when the text changes."""
        self.open_with({"a/b": "", "c": ""})
        search, status = self.page.get_by_role("searchbox"), self.page.get_by_role("status")
        expect(self.row("c")).to_be_visible()
        self.server.pause()
        self.addCleanup(self.server.resume)
        search.fill("b")
        search.press("Enter")
        expect(status.get_by_text("Searching names and values")).to_be_visible()
        expect(self.page.get_by_role("progressbar")).to_be_visible()
        with self.page.expect_event("requestfailed"):
            search.fill("c")
        self.server.resume()
        expect(self.page.get_by_role("treeitem")).to_have_text(["c"])

    def test_names(self) -> None:
        """Keys may be bytes, begin and end with slashes, and have the name of a level."""
        for key in (b"\xff%2F+ ?#/\0", b"//a", b"b", b"b/", b"b/c"):
            self.call(PutRequest(key=key, value=b"value of " + key.hex().encode()))
        self.open_with({"empty": ""})
        value = self.page.locator(".value")
        self.row("//a").click()
        expect(value).to_have_text("value of 2f2f61")
        self.row("empty").click()
        expect(self.page.get_by_text("The value is empty")).to_be_visible()
        self.row("b/").click()
        expect(value).to_have_text("value of 622f")
        for key in ("ArrowDown", "ArrowDown", "Enter"):
            self.page.keyboard.press(key)
        expect(value).to_have_text("value of 622f63")
        self.row("\\xff%2F+ ?#/").click()
        self.row("\\x00").click()
        expect(value).to_have_text("value of ff2532462b203f232f00")
        self.press("New key")
        name = self.page.get_by_role("dialog").get_by_label("Name")
        expect(name).to_have_value("\\xff%2F+ ?#/")
        name.fill("\\xff%2F+ ?#/\\x01")
        self.confirm("Create")
        expect(self.row("\\x01")).to_be_visible()
        self.assertEqual(self.call(RangeRequest(key=b"\xff%2F+ ?#/\1")).count, 1)

    def test_narrow(self) -> None:
        """On a narrow screen, a key replaces the tree, and there is a way back."""
        self.open_with({"a": "1"}, size=NARROW)
        self.row("a").click()
        expect(self.row("a")).to_be_hidden()
        self.page.get_by_role("link", name="All keys").press("Enter")
        expect(self.row("a")).to_be_focused()
