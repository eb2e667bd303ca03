"""Where things are on the page of a folder, and the controls that keep it short."""

from playwright.sync_api import expect

from tests.console.browser import NARROW, WIDE, SharedServerCase
from twistedkv.pb import rpc_pb2 as pb


class FolderPageTests(SharedServerCase):
    def setUp(self) -> None:
        super().setUp()
        self.put_all({"config/a": "1", "config/b": "2"})
        self.open_page(f"{self.address}#/keys/config/")
        expect(self.page.get_by_text("2 keys").last).to_be_visible()

    def test_first_key(self) -> None:
        """The first key of a folder is near the top, also on a phone."""
        first = self.page.get_by_role("row").filter(has=self.page.get_by_label("Value of config/a"))
        expect(self.page.locator(".folder-heading")).to_have_css("display", "flex")  # the styles have arrived
        expect(self.page.locator(".fact").last).to_have_css("white-space", "nowrap")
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

    def test_width_of_the_tree(self) -> None:
        """The tree is resized by pointer and keyboard, leaves room for the folder, and stays so after a reload."""
        page = self.page
        self.addCleanup(page.evaluate, "localStorage.clear()")
        splitter, tree = page.get_by_role("separator"), page.get_by_role("region", name="Browse")
        page.mouse.move(splitter.bounding_box()["x"], 400)
        page.mouse.down()
        page.mouse.move(500, 400)
        page.mouse.up()
        page.mouse.move(600, 400)
        expect(tree).to_have_css("width", "500px")
        for key, width in (("ArrowLeft", 480), ("Enter", 320), ("Home", 220), ("ArrowLeft", 220), ("End", 800)):
            splitter.press(key)
            expect(tree).to_have_css("width", f"{width}px")
            expect(splitter).to_have_attribute("aria-valuenow", str(width))
        page.set_viewport_size({"width": 900, "height": 800})
        expect(tree).to_have_css("width", "420px")
        page.reload()
        page.set_viewport_size({"width": WIDE[0], "height": WIDE[1]})
        expect(tree).to_have_css("width", "800px")


class MarkTests(SharedServerCase):
    def write(self, value: str) -> None:
        """Change the quiet folder, and then other keys."""
        self.put("quiet/a", value)
        self.put_all({f"busy/{number}": value for number in range(5)})

    def test_steps(self) -> None:
        """Buttons and keys step over the changes of other folders. A new change gets its mark at once."""
        self.write("first")
        self.write("second")
        page = self.open_page(f"{self.address}#/keys/quiet/")
        panel = self.open_time_panel()
        expect(panel).to_contain_text("2 changes")
        self.write("third")
        expect(panel).to_contain_text("3 changes")
        newest = self.call(pb.RangeRequest(key=b"quiet/a")).header.revision
        slider = page.get_by_role("slider")
        expect(slider).to_have_attribute("max", str(newest))
        self.assertEqual(panel.locator(".ticks path").get_attribute("d").count("M"), 3)
        then = page.locator("[data-title=Then]")
        self.press("Previous change")
        expect(then).to_have_text("second")
        page.keyboard.press("[")
        expect(then).to_have_text("first")
        slider.press("PageDown")
        expect(page.get_by_text("created since")).to_be_visible()
        expect(page.get_by_role("button", name="Previous change")).to_be_disabled()
        for key, value in (("PageUp", "first"), ("]", "second")):
            slider.press(key)
            expect(then).to_have_text(value)
        self.press("Next change")
        expect(page.get_by_label("Value of quiet/a")).to_have_value("third")

    def test_incomplete_marks(self) -> None:
        """The panel says so if the server could not read all of the history."""
        self.write("first")
        page = self.open_page(f"{self.address}#/keys/quiet/")
        page.route("**/marks", lambda route: route.fulfill(json={"revisions": [], "isComplete": False}))
        expect(self.open_time_panel()).to_contain_text("may be more")


class ComparedValueTests(SharedServerCase):
    def test_differences_are_shown(self) -> None:
        """The cells mark where two values differ, however late that is, or say that it is beyond what they have."""
        filler = "word " * 150
        cases = {  # the two values, and their marks
            "beyond": ("x" * 1500 + "1", "x" * 1500 + "2", []),
            "emoji": ("a \U0001f600", "a \U0001f601", ["\U0001f600", "\U0001f601"]),
            "late": (f"{filler}port=5432 tls", f"{filler}port=5433 tls", ["5432", "5433"]),
            "newline": ("a", "a\n", ["", "↵"]),
        }
        for name, (one, other, _) in cases.items():
            self.put_all({f"c/one/{name}": one, f"c/other/{name}": other})
        page = self.open_page(f"{self.address}#/keys/c/one/")
        self.press("Compare")
        rows = {name: page.get_by_role("row").filter(has=page.get_by_label(f"Select c/one/{name}")) for name in cases}
        expect(rows["beyond"]).to_contain_text("1.0 kB")
        for name, (_, _, marks) in cases.items():
            expect(rows[name].locator("mark")).to_have_text(marks)
        for width, height in (WIDE, NARROW):
            page.set_viewport_size({"width": width, "height": height})
            expect(rows["late"].locator("mark").first).to_be_in_viewport(ratio=0.9)
