"""What everybody needs to use the console: names of controls, and no sideways scrolling."""

from typing import Final

from playwright.sync_api import Page, expect

from tests.console.browser import NARROW, BrowserCase

CONTROLS: Final = {"button", "checkbox", "combobox", "link", "radio", "searchbox", "spinbutton", "tab", "textbox"}
TOO_WIDE: Final = """
    [...document.querySelectorAll("html, header, main, main section")]
        .filter((box) => box.scrollWidth > box.clientWidth)
        .map((box) => box.outerHTML.slice(0, 200))
"""
VIEWS: Final = {  # The address of each view, and a text that is there when the view is complete.
    "keys": "config/",
    "keys/config/a-long-name/that-needs-more-than-one-line/on-a-narrow-screen": "8080",
    "keys/config/": "narrow-screen",
    "keys/config/?1": "created since",
    "changes": "created",
    "services": "service register",
    "cluster": "Raft index",
    "coordination": "Leases",
    "users": "Roles",
    "quotas": "tkv quota set",
}


class ControlTests(BrowserCase):
    def check_controls(self, page: Page) -> None:
        """Each control has a name for screen readers."""
        session = page.context.new_cdp_session(page)
        nodes = session.send("Accessibility.getFullAXTree")["nodes"]
        session.detach()
        controls = [each for each in nodes if each.get("role", {}).get("value") in CONTROLS and not each["ignored"]]
        self.assertTrue(controls)
        self.assertEqual([each for each in controls if not each.get("name", {}).get("value")], [], page.url)

    def test_narrow_views(self) -> None:
        """On a narrow screen, no view is wider than the page, and all controls have names."""
        self.start_server()
        self.put_all({"config/a-long-name/that-needs-more-than-one-line/on-a-narrow-screen": "8080"})
        self.tkv("user", "add", "anna", "--no-password")
        self.tkv("role", "add", "developer")
        page = self.open_console(size=NARROW)
        for address, text in VIEWS.items():
            page.evaluate("address => { location.hash = address }", f"#/{address}")
            expect(page.get_by_role("main")).to_contain_text(text)
            self.check_controls(page)
            self.assertEqual(page.evaluate(TOO_WIDE), [], address)
        page.evaluate("location.hash = '#/keys'")
        expect(page.get_by_role("treeitem")).to_have_count(1)
        for key in ("?", "n"):
            page.keyboard.press(key)
            expect(page.get_by_role("dialog")).to_be_visible()
            self.check_controls(page)
            page.keyboard.press("Escape")
            expect(page.get_by_role("dialog")).to_have_count(0)
