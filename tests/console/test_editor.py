"""A key's page: the editor, unsaved edits, the clipboard, files and secrets."""

from pathlib import Path
from typing import Final

from playwright.sync_api import Locator, expect

from tests.console.browser import SharedServerCase
from twistedkv.pb.rpc_pb2 import RangeRequest

MARKUP: Final = "<img src=x onerror=alert(1)>"
BYTES: Final = bytes(range(256))
SELECTED: Final = (
    "field => field === document.activeElement && field.value.slice(field.selectionStart, field.selectionEnd)"
)


def colours_in(element: Locator) -> int:
    """The number of different colours of the parts of a text."""
    return int(element.locator("span").evaluate_all("all => new Set(all.map((e) => getComputedStyle(e).color)).size"))


class KeyPageCase(SharedServerCase):
    def edit(self, name: str) -> Locator:
        """Open the editor for a key, and return its field."""
        self.row(name).click()
        expect(self.page.locator(".breadcrumb")).to_contain_text(name)
        self.press("Edit")
        field = self.page.get_by_label("New value")
        expect(field).to_be_focused()
        return field


class EditorTests(KeyPageCase):
    def test_colours(self) -> None:
        """JSON and YAML have colours, and markup in them stays text. CodeMirror is only loaded for an edit."""
        self.open_with({"json": f'{{"a":"{MARKUP}","b":1}}', "yaml": f"a: {MARKUP}\n# b\n"})
        loaded = "performance.getEntriesByType('resource').some(({ name }) => name.endsWith('codemirror/editor.js'))"
        for name in ("json", "yaml"):
            self.row(name).click()
            value = self.page.locator(".value")
            expect(value.locator("span").filter(has_text=MARKUP)).to_be_visible()
            self.assertEqual(colours_in(value), 3)
            self.assertEqual(self.page.evaluate(loaded), name != "json")
            field = self.edit(name)
            expect(field.locator("span").filter(has_text=MARKUP)).to_be_visible()
            self.assertEqual(colours_in(field), 3)

    def test_mistakes(self) -> None:
        """A mistake is marked at its line until it is mended, and a button leads to that line."""
        self.open_with({"json": "[1]", "yaml": "a: 1\n", "hex": b"\0"})
        for name, text, mend in (
            ("json", "[\n1,\n:2,\n3]", "Delete"),
            ("yaml", "a: 1\nb: 2\na: 3\nc: 4", "x"),
            ("hex", "00\n01\n2\n03", "0"),
        ):
            field = self.edit(name)
            field.press("Control+a")
            self.page.keyboard.insert_text(text)
            expect(field.locator(".mistake")).to_have_text(text.split("\n")[2])
            expect(self.page.locator(".cm-lineNumbers .mistake")).to_have_text("3")
            self.press("Line 3")
            self.page.keyboard.press(mend)
            expect(field.locator(".mistake")).to_have_count(0)
            self.press("Cancel")

    def test_keyboard(self) -> None:
        """Letters are not shortcuts, and Tab leaves. Escape closes the search first, and never drops an edit."""
        self.open_with({"k": "x"})
        field, keyboard = self.edit("k"), self.page.keyboard
        keyboard.type("hen/?")
        for key in ("Delete", "Escape", "Tab"):
            keyboard.press(key)
        expect(field).to_have_text("hen/?")
        expect(self.page.get_by_role("textbox", name="Message")).to_be_focused()
        field.fill("x")
        keyboard.press("Control+f")
        expect(self.page.get_by_role("textbox", name="Find")).to_be_focused()
        keyboard.press("Escape")
        expect(field).to_be_focused()
        keyboard.press("Escape")
        expect(self.page.get_by_role("button", name="Edit")).to_be_focused()

    def test_draft(self) -> None:
        """An unsaved edit is marked on the page and in the tree, and offered until it is saved or dropped."""
        self.open_with({"a/k": "old", "other": "1"})
        marked = self.page.get_by_role("treeitem").filter(has_text="Unsaved").locator(".name")
        mark = self.page.locator(".key-heading .badge")
        self.row("a/").click()
        field = self.edit("k")
        expect(mark).to_have_count(0)
        field.fill("new")
        expect(mark).to_be_visible()
        self.row("other").click()
        expect(mark).to_have_count(0)
        expect(marked).to_have_text(["k"])
        self.row("a/").click()
        expect(marked).to_have_text(["a/"])
        self.row("a/").click()
        self.row("k").click()
        expect(self.page.locator(".value")).to_have_text("old")
        self.press("Continue")
        expect(field).to_have_text("new")
        self.press("Cancel")
        expect(marked).to_have_count(0)
        expect(self.edit("k")).to_have_text("old")
        field.fill("newer")
        self.delete("a/k")
        expect(self.page.get_by_role("button", name="Copy draft")).to_be_visible()
        self.press("Discard")
        expect(mark).to_have_count(0)


class TransferTests(KeyPageCase):
    def upload(self, content: bytes) -> Locator:
        """Choose a file, and return the dialog."""
        with self.page.expect_file_chooser() as chooser:
            self.press("Upload")
        chooser.value.set_files({"name": MARKUP, "mimeType": "application/octet-stream", "buffer": content})
        return self.dialog()

    def test_breadcrumb(self) -> None:
        """The heading is the key's name, in which each folder is a link."""
        name = f"/é//{MARKUP}/k"
        self.open_with({name: "1"})
        self.press("List")
        self.page.get_by_role("treeitem", name=MARKUP).click()
        heading = self.page.get_by_role("region", name="Selection").get_by_role("heading", level=1)
        expect(heading).to_have_text(name)
        expect(heading.get_by_role("link")).to_have_text(["/", "é/", "/", f"{MARKUP}/"])
        heading.get_by_role("link", name="é").click()
        expect(heading).to_have_text("/é/")

    def test_copy(self) -> None:
        """The name and the stored value are copied. Without a clipboard, the text is shown and selected."""
        self.open_with({"k": '{"a":1}'})
        self.page.context.grant_permissions(["clipboard-read", "clipboard-write"])
        self.addCleanup(self.page.context.clear_permissions)
        self.row("k").click()
        for what, text in (("name", "k"), ("value", '{"a":1}')):
            self.press(f"Copy {what}")
            expect(self.page.locator("#notices")).to_contain_text(what)
            self.assertEqual(self.page.evaluate("navigator.clipboard.readText()"), text)
        for lack in ("navigator.clipboard.writeText = () => Promise.reject()", "delete Navigator.prototype.clipboard"):
            self.page.evaluate(f"() => {{ {lack} }}")
            self.press("Copy value")
            expect(self.dialog()).to_be_visible()
            self.assertEqual(self.dialog().get_by_role("textbox").evaluate(SELECTED), '{"a":1}')
            self.confirm("Close")

    def test_files(self) -> None:
        """Files keep their exact bytes in both directions. Before an upload, sizes and differences are shown."""
        self.open_with({"k.bin": "old"})
        self.row("k.bin").click()
        expect(self.upload(MARKUP.encode()).locator(".changed")).to_have_text(f"old{MARKUP}")
        self.confirm("Cancel")
        expect(self.upload(BYTES).locator("dd")).to_contain_text(["3 B", "256 B"])
        self.confirm("Replace")
        expect(self.page.locator(".value")).to_contain_text("fe ff")
        self.assertEqual(self.call(RangeRequest(key=b"k.bin")).kvs[0].value, BYTES)
        with self.page.expect_download() as download:
            self.press("Download")
        self.assertEqual(
            (download.value.suggested_filename, Path(download.value.path()).read_bytes()), ("k.bin", BYTES)
        )

    def test_refused_upload(self) -> None:
        """A file is not saved if it is too large, or if the key has changed since the file was chosen."""
        self.open_with({"k": "old"})
        self.row("k").click()
        for size, reason in ((1_700_000, "--max-request-bytes"), (3_000_000, "--max-request-bytes"), (1, "changed")):
            expect(self.upload(bytes(size))).to_be_visible()
            if size == 1:
                self.put("k", "theirs")
            self.confirm("Replace")
            expect(self.dialog().get_by_role("alert")).to_contain_text(reason)
            self.confirm("Cancel")
        self.assertEqual(self.value_of("k"), "theirs")

    def test_secret(self) -> None:
        """A value that may be a secret is not on the page until it is asked for, not even before an upload."""
        self.open_with({"password": "hunter2", "user": "anna"})
        for _ in range(2):
            self.row("password").click()
            expect(self.upload(b"new")).to_be_visible()
            self.assertNotIn("hunter2", self.page.content())
            self.confirm("Cancel")
            self.press("Show the value")
            expect(self.page.locator(".value")).to_have_text("hunter2")
            expect(self.page.locator(".value")).to_be_focused()
            self.row("user").click()
            expect(self.page.locator(".value")).to_have_text("anna")
