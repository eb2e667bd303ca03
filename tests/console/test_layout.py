"""Where things are on the page of a folder, and the controls that keep it short."""

from __future__ import annotations

from playwright.sync_api import expect

from tests.console.browser import NARROW, WIDE, SharedServerCase


class FolderPageTests(SharedServerCase):
    def setUp(self) -> None:
        super().setUp()
        self.put_all({"config/a": "1", "config/b": "2"})
        self.open_page(f"{self.address}#/keys/config/")
        expect(self.page.get_by_text("2 keys").last).to_be_visible()

    def test_first_key(self) -> None:
        """The first key of a folder is near the top, also on a phone."""
        first = self.page.get_by_role("row").filter(has=self.page.get_by_label("Value of config/a"))
        for (width, height), limit in ((WIDE, 200), (NARROW, 260)):
            self.page.set_viewport_size({"width": width, "height": height})
            self.assertLessEqual(first.bounding_box()["y"], limit)

    def test_time_panel(self) -> None:
        """The panel is folded away unless the address asks for the past. Closing it returns to the present."""
        slider = self.page.get_by_role("slider")
        expect(slider).to_have_count(0)
        self.open_time_panel()
        expect(slider).to_be_enabled()
        slider.press("Home")
        expect(self.page.get_by_text("created since")).to_have_count(2)
        oldest = slider.input_value()
        self.press("Go back in time")
        expect(self.page.get_by_label("Value of config/a")).to_be_visible()
        for path in (f"config/?{oldest}", "%"):
            self.page.evaluate("path => { location.hash = `#/keys/${path}` }", path)
            expect(self.page.get_by_role("heading", name="All keys" if path == "%" else "config/")).to_be_visible()
            expect(slider).to_be_visible()

    def test_menu(self) -> None:
        """The menu works by keyboard, keeps its letters from the shortcuts, and gives the focus back."""
        page = self.page
        button = page.get_by_role("button", name="More actions")
        button.focus()
        for key, item in (
            ("ArrowUp", "Delete"),
            ("ArrowDown", "Watch changes"),
            ("n", "Watch changes"),
            ("End", "Delete"),
            ("e", "Export"),
        ):
            page.keyboard.press(key)
            expect(page.get_by_role("menuitem", name=item)).to_be_focused()
        page.keyboard.press("Enter")
        expect(self.dialog()).to_contain_text("Export")
        page.keyboard.press("Escape")
        expect(button).to_be_focused()
        for leave in (lambda: page.keyboard.press("Escape"), lambda: page.keyboard.press("Tab"), button.click):
            expect(self.open_menu().first).to_be_focused()
            leave()
            expect(page.get_by_role("menu")).to_have_count(0)
        self.open_menu()
        page.get_by_role("heading", name="config/").click()
        expect(page.get_by_role("menu")).to_have_count(0)
