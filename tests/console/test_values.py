"""The value of a key, its editor and its history."""

import json
import re

from playwright.sync_api import Locator, expect

from tests.console.browser import SharedServerCase
from twistedkv.pb.rpc_pb2 import (
    CompactionRequest,
    PutRequest,
    RangeRequest,
)


def replace_in(field: Locator, old: str, new: str) -> None:
    """Type the text of the editor again, with a change. All its lines must be in view."""
    field.press("Control+a")
    text = "\n".join(field.locator(".cm-line").all_text_contents()).replace("•", "\ufeff")  # shown as a dot
    field.page.keyboard.insert_text(text.replace(old, new))


class ValueTests(SharedServerCase):
    def test_kinds(self) -> None:
        """Values are recognised and formatted."""
        pod = b"k8s\0\n\t\n\x02v1\x12\x03Pod\x12\x10\n\x0e\n\x05web-1\x12\x00\x1a\x03dev"
        self.open_with(
            {"json": '{"id":12345678901234567890,"a":[]}', "yaml": "a: 1\nb:\n  - 2\n", "pod": pod, "t": "x: y"}
        )
        for name, kind, text in (
            ("json", "JSON", '{\n  "id": 12345678901234567890,\n  "a": []\n}'),
            ("yaml", "YAML", "a: 1\nb:\n  - 2\n"),
            ("t", "Text", "x: y"),
            ("pod", "Hex", "6b 38 73 00"),
        ):
            self.row(name).click()
            expect(self.page.get_by_role("radio", name=kind)).to_be_checked()
            self.assertIn(text, self.page.locator(".value").inner_text())
        expect(self.page.get_by_text("Kubernetes Pod web-1")).to_be_visible()
        expect(self.page.get_by_text("in namespace dev")).to_be_visible()

    def test_long(self) -> None:
        """Of a long value, only the beginning is shown at first, and of long lines the part that differs."""
        self.open_with({"k": "x" * 1_500_000})
        self.row("k").click()
        value = self.page.locator(".value")
        self.assertLess(len(value.inner_text()), 100_000)
        self.press("Show full value")
        expect(self.page.get_by_role("button", name="Show full value")).to_have_count(0)
        self.assertEqual(len(value.inner_text()), 1_500_000)
        self.press("Edit")
        self.page.get_by_label("New value (Text)").press("Control+End")
        self.page.keyboard.type("end")
        expect(self.page.locator(".difference .added")).to_have_text(re.compile("^…x{80}end$"))
        self.press("Save")
        expect(value).to_be_visible()
        self.assertTrue(self.value_of("k").endswith("xend"))

    def test_edit(self) -> None:
        """The difference is shown before a value is saved. JSON without line breaks stays like that."""
        self.open_with({"k": '{"a":1,"b":"x, y"}'})
        self.row("k").click()
        expect(self.page.locator(".value")).to_be_visible()
        self.page.keyboard.press("e")
        field = self.page.get_by_label("New value (JSON)")
        replace_in(field, "1", "2")
        expect(self.page.locator(".difference .changed")).to_have_text('{"a":1,"b":"x, y"}{"a":2,"b":"x, y"}')
        field.press("Control+Enter")
        expect(self.page.get_by_role("button", name="Edit")).to_be_focused()
        expect(self.page.locator(".value")).to_contain_text('"a": 2')
        self.assertEqual(self.value_of("k"), '{"a":2,"b":"x, y"}')

    def test_conflict(self) -> None:
        """A change by somebody else is not overwritten."""
        self.open_with({"k": "one\n"})
        self.row("k").click()
        self.press("Edit")
        self.page.get_by_label("New value (Text)").fill("mine\n")
        self.call(PutRequest(key=b"k", value=b"\xff"))
        warning = self.page.get_by_role("alert")
        expect(warning).to_contain_text("This key has changed")
        expect(warning.locator(".added")).to_have_text("ff")
        expect(self.page.get_by_role("button", name="Save")).to_be_disabled()
        warning.get_by_role("button").click()
        self.press("Save")
        expect(self.page.locator(".value")).to_have_text("mine\n")

    def test_invalid(self) -> None:
        """A mistake in JSON is named while it is typed. Ctrl+Enter asks before it saves, even right after typing."""
        self.open_with({"k": "[1]"})
        self.row("k").click()
        self.press("Edit")
        field = self.page.get_by_label("New value (JSON)")
        field.fill("[")
        expect(self.page.get_by_text("Not valid JSON")).to_be_visible()
        expect(self.page.get_by_role("button", name="Save anyway")).to_be_enabled()
        field.fill("[2]")
        expect(self.page.get_by_text("Not valid JSON")).to_have_count(0)
        field.fill("[1")
        field.press("Control+Enter")
        self.confirm("Cancel")
        self.assertEqual(self.value_of("k"), "[1]")
        field.press("Control+Enter")
        self.confirm("Save anyway")
        expect(self.page.locator(".value")).to_have_text("[1")

    def test_line_breaks(self) -> None:
        """An edit changes only what was typed: line breaks and the layout of JSON stay."""
        values = {
            "windows": "\ufeffa=1\r\nb=2\r\n",
            "mixed": "a=1\r\nb\nc\rd\r\n\ne",
            "yaml": "a: 1\r\nb: 2\r\n",
            "json": '{\r\n    "a": 1,\r\n    "b": [2, 3]\r\n}\r\n',
            "line": '{"a":1}\r\n',
        }
        self.open_with({**values})
        for name, value in values.items():
            self.row(name).click()
            expect(self.page.get_by_role("heading", name=name)).to_be_visible()
            self.press("Edit")
            field = self.page.get_by_label("New value")
            replace_in(field, "1", "7")
            field.press("Control+Enter")
            expect(self.page.locator(".value")).to_contain_text("7")
            self.assertEqual(self.value_of(name), value.replace("1", "7"))


class HistoryTests(SharedServerCase):
    def test_put_back(self) -> None:
        """Two revisions are compared, and the value of one is put back. After a compaction, the page says why not."""
        self.open_with({"k": "one"})
        for value in ("two", "three"):
            self.put("k", value)
        self.row("k").click()
        self.page.get_by_role("tab", name="History").click()
        expect(self.page.locator(".compared .difference .changed")).to_have_text("twothree")
        revisions = self.page.locator(".revisions tbody tr")
        expect(revisions).to_have_count(3)
        revisions.last.get_by_role("button", name="Restore").click()
        expect(self.page.get_by_role("dialog")).to_contain_text("threeone")
        self.confirm("Restore")
        expect(revisions).to_have_count(4)
        expect(revisions.last.get_by_role("button", name="Restore")).to_be_focused()
        self.assertEqual(self.value_of("k"), "one")
        self.call(CompactionRequest(revision=self.call(RangeRequest(key=b"k")).header.revision))
        revisions.last.get_by_role("button", name="Restore").click()
        expect(self.page.get_by_role("alert").first).to_contain_text("compacted")

    def test_deleted(self) -> None:
        """A deleted key can be put back."""
        self.open_with({"k": json.dumps({"a": 1})})
        self.row("k").click()
        self.delete("k")
        revisions = self.page.locator(".revisions tbody tr")
        expect(revisions).to_have_count(2)
        revisions.last.get_by_role("button", name="Restore").click()
        self.confirm("Restore")
        expect(self.page.get_by_role("button", name="Edit")).to_be_visible()
        self.assertEqual(self.value_of("k"), '{"a": 1}')
