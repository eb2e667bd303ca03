"""The page as a whole: several tabs, outages and streams."""

from signal import SIGINT
from urllib.parse import quote

from playwright.sync_api import expect

from tests.console.browser import SharedServerCase
from tests.support.servers.launchers.processes import free_ports

LEAVE = """async () => {
    const { follow } = await import("./server/api.js");
    for await (const each of follow("changes")) return;
}"""


class PageTests(SharedServerCase):
    def setUp(self) -> None:
        super().setUp()
        self.put_all({"a": "1"})

    def test_stopped_console(self) -> None:
        """A view that cannot be loaded says so, and can be loaded when the console runs again."""
        page = self.open_page(self.address)
        expect(page.get_by_role("treeitem")).to_have_count(1)
        page.route("**/users/view.js", lambda route: route.abort())
        page.get_by_role("link", name="Users").click()
        expect(page.get_by_role("alert")).to_contain_text("The console server is not responding")
        page.unroute("**/users/view.js")
        self.press("Reload the page")
        expect(page.get_by_role("main")).to_contain_text("Roles")

    def test_view_fails(self) -> None:
        """A view that cannot be drawn says so, and leaves the other views usable."""
        page = self.open_page(self.address)
        broken = 'export function View() { throw new Error("broken"); }'
        page.route("**/quotas/view.js", lambda route: route.fulfill(body=broken, content_type="text/javascript"))
        page.get_by_role("link", name="Quotas").click()
        expect(page.get_by_role("alert")).to_contain_text("broken")
        page.get_by_role("link", name="Keys", exact=True).click()
        expect(page.get_by_role("treeitem")).to_have_count(1)
        self.assertEqual({each.message for each in self.complaints}, {"broken"})
        self.complaints.clear()

    def test_spaces(self) -> None:
        """Names that differ only in their spaces look different, and what is shown can be typed to find the key."""
        names = ("x/a b", "x/a  b", "x/a\u00a0b", "x/ a b", "x/a b ", "x/a\u3000b", "x/a\u2003b")
        self.open_with(dict.fromkeys(names, ""))
        shown = []
        for name in names:
            self.page.evaluate("name => location.hash = `#/keys/${encodeURIComponent(name)}`", name)
            expect(self.page.get_by_role("treeitem", selected=True)).to_have_attribute(
                "data-id", quote(name.encode().decode("latin-1"), safe="")
            )
            self.press("Delete")
            shown.append(self.dialog().inner_text().replace("\u00a0", " ").replace("\u2003", " "))
            self.page.keyboard.press("Escape")
        self.assertEqual(len(set(shown)), len(names))
        self.page.get_by_role("searchbox").fill(r"x/a\x20\x20")
        expect(self.page.get_by_role("treeitem")).to_have_text([r"a\x20\x20b"])

    def test_dialog_without_response(self) -> None:
        """A dialog cannot be cancelled after its request was sent. If no response comes, it says so and can close."""
        page = self.open_page(self.address)
        page.route("**/edit", lambda route: None)
        self.press("New key")
        self.confirm("Create", name="k")
        expect(page.get_by_role("button", name="Cancel")).to_be_disabled()
        expect(self.dialog().get_by_role("alert")).to_be_visible(timeout=40_000)
        self.confirm("Close")
        expect(page.get_by_role("dialog")).to_have_count(0)

    def test_left_stream(self) -> None:
        """A stream ends when the page stops reading it, not only when the tab is closed."""
        page = self.open_page(self.address)
        with page.expect_event("requestfailed", lambda request: request.url.endswith("/changes")):
            page.evaluate(LEAVE)

    def test_interrupt(self) -> None:
        """Ctrl-C ends the command at once, even while pages are open. They say so, and can be used after a restart."""
        port = str(free_ports(1)[0])
        page = self.open_console("--port", port)
        expect(page.get_by_role("treeitem")).to_have_count(1)
        self.console.send_signal(SIGINT)
        self.assertEqual(self.console.wait(timeout=5), -SIGINT)
        expect(page.get_by_text("The console server is not responding")).to_be_visible()
        address = self.start_console("--port", port, "--read-only")
        expect(page.get_by_text("Open the address that the command printed")).to_be_visible()
        self.open_tab(address)
        with page.expect_navigation():  # because the new console is read-only
            self.press("Try again")
        expect(page.get_by_role("treeitem")).to_have_count(1)
        expect(page.get_by_role("button", name="New key")).to_have_count(0)
