"""The page shows each difference between two values, and hides each value that contains a secret."""

from base64 import b64encode
from typing import Any

from playwright.sync_api import Locator, expect

from tests.console.browser import SharedServerCase
from tests.support.security.secrecy import PLAIN_NAMES, PLAIN_VALUES, SECRET_NAMES, SECRET_VALUES
from twistedkv.pb import rpc_pb2 as pb

URL = "postgres://app:hunter2@db/app"
LONG_URL = f"postgres://app:hunter2{'x' * 5000}@db/app"  # A preview ends before the @.

CALL = """async ([module, name, calls]) => {
  const found = await import(new URL(module, document.querySelector("script[type=module][src]").src));
  return calls.map((each) => found[name](...each));
}"""


def encoded(text: str) -> str:
    return b64encode(text.encode()).decode()


class PageCase(SharedServerCase):
    def results(self, module: str, function: str, calls: list[list[str]]) -> Any:
        """Call a function of the page with each list of arguments."""
        return self.page.evaluate(CALL, [module, function, calls])

    def go_to(self, address: str) -> None:
        self.page.evaluate("(address) => { location.hash = address }", address)


class SpacingTests(PageCase):
    def edit(self, value: str, text: str) -> Locator:
        """Replace the text in the editor, and return the cell that shows the new value."""
        self.open_with({"k": value})
        self.row("k").click()
        self.press("Edit")
        self.page.get_by_label("New value").press("Control+a")
        self.page.keyboard.insert_text(text)
        return self.page.locator(".difference .changed .added")

    def test_one_line(self) -> None:
        """JSON of one line keeps its spacing, and new members get the same."""
        cases = [
            (' { "a" : 1,\t"b":[1,  2] } \r\n', '{"a":7,"b":[1,2]}', ' { "a" : 7,\t"b":[1,  2] } \r\n'),
            ("[1, 2]", "[\n1,\n2,\n3\n]", "[1, 2, 3]"),
            ("[1, 2, 3]", "[2,3]", "[2, 3]"),
            ('{"a": 1}', '{"a":1,"b":{"c":[]}}', '{"a": 1, "b": {"c": []}}'),
            ('{"a":1}', '{\n  "b": " ",\n  "a": 1\n}', '{"b":" ","a":1}'),
            ('{ "a": 1, "b": 2 }', '{"a":1}', '{ "a": 1 }'),
        ]
        self.open_with({})
        saved = self.results("keys/format.js", "parse", [[text, "JSON", encoded(old)] for old, text, _ in cases])
        self.assertEqual(saved, [encoded(expected) for _, _, expected in cases])

    def test_saves_what_is_shown(self) -> None:
        """The diff has the value as it will be stored, not as the editor indents it."""
        added = self.edit('{ "a" : 1,  "b":2 }', '{\n"a": 7,\n"b": 2\n}')
        expect(added).to_contain_text("7")
        expect(added).to_have_count(1)
        shown = added.text_content()
        self.press("Save")
        expect(self.page.locator(".value")).to_contain_text("7")
        self.assertEqual([shown, self.value_of("k")], ['{ "a" : 7,  "b":2 }'] * 2)

    def test_own_layout(self) -> None:
        """A new layout for JSON of one line is saved if the user asks for that."""
        added = self.edit("[1]", "[\n\t1\n]")
        expect(self.page.get_by_role("button", name="Save")).to_be_disabled()
        self.page.get_by_label("Save on one line").uncheck()
        expect(added).to_have_count(3)
        self.press("Save")
        expect(self.page.locator(".value")).to_be_visible()
        self.assertEqual(self.value_of("k"), "[\n\t1\n]")

    def test_history(self) -> None:
        """The history marks differences that are invisible, far apart in one line, or only in the layout of JSON."""
        fields = ",".join(f"k{number}=0" for number in range(20_000))
        cases = [
            ("a", "a ", ["·"]),
            ("a", "a\n", ["↵"]),
            ("a\n", "a\r\n", ["␍"]),
            ("a b", "a\tb", ["·", "→"]),
            ("a", "\ufeffa", ["U+FEFF"]),
            ("pay", "p\u0430y", ["a", "U+0430"]),
            ("é", "e\u0301", ["U+00E9", "eU+0301"]),
            ('{"a":1}', '{"a": 1}', ["·"]),
            (fields, fields.replace("k5=0", "k5=1").replace("k19999=0", "k19999=2"), ["0", "0", "1", "2"]),
        ]
        self.open_with({f"k{at}": before for at, (before, _, _) in enumerate(cases)})
        for at, (_, after, marks) in enumerate(cases):
            self.put(f"k{at}", after)
            self.row(f"k{at}").click()
            expect(self.page.locator(".breadcrumb")).to_contain_text(f"k{at}")
            self.page.get_by_role("tab", name="History").click()
            expect(self.page.locator(".difference mark")).to_have_text(marks)

    def test_empty(self) -> None:
        """An empty value differs from a deleted key."""
        self.open_with({"k": ""})
        self.row("k").click()
        expect(self.page.get_by_text("The value is empty")).to_be_visible()
        self.delete("k")
        expect(self.page.locator(".difference th")).to_contain_text(["empty", "does not exist"])


class SecretValueTests(PageCase):
    def assert_hidden(self, place: str, count: int) -> None:
        buttons = self.page.locator(place).get_by_role("button", name="Show the value")
        expect(buttons).to_have_count(count)
        self.assertNotIn("hunter", self.page.content())

    def test_same_rules(self) -> None:
        """The page has the same rules as the server."""
        self.open_with({})
        for function, secret, plain in (
            ("looksSecret", SECRET_NAMES, PLAIN_NAMES),
            ("holdsSecret", SECRET_VALUES, PLAIN_VALUES),
        ):
            texts = [*secret, *plain]
            answers = self.results("shared/secrets.js", function, [[encoded(each)] for each in texts])
            self.assertEqual([each for each, is_secret in zip(texts, answers, strict=True) if is_secret], list(secret))

    def test_views(self) -> None:
        """No view shows the password of a URL, even if it has only the beginning of the value."""
        self.open_page(f"{self.address}#/changes")
        self.put("app/a", URL)
        self.put("app/b", LONG_URL)
        self.assert_hidden(".log", 2)
        self.go_to("#/keys/app/")
        self.assert_hidden("table.folder", 2)
        self.choose("Export")
        self.assert_hidden("dialog", 1)
        self.page.keyboard.press("Escape")
        self.go_to("#/keys/app/b")
        self.assert_hidden(".value-box", 1)
        self.put("app/b", "none")
        self.page.get_by_role("tab", name="History").click()
        self.assert_hidden(".compared", 1)
        self.assert_hidden(".revisions", 1)
        self.go_to("#/keys/")
        self.assert_hidden(".excerpt", 2)
        self.call(pb.LeaseGrantRequest(ID=0x10, TTL=5000))
        self.call(pb.PutRequest(key=b"leader/10", value=LONG_URL.encode(), lease=0x10))
        self.go_to("#/coordination")
        self.assert_hidden(".queue", 1)

    def test_search(self) -> None:
        """A piece from the middle of a value is hidden, although the piece itself looks harmless."""
        self.open_with({"a": f"postgres://app:{'x' * 500}hunter2-needle{'x' * 500}@db"})
        self.page.get_by_role("searchbox").fill("needle")
        self.page.keyboard.press("Enter")
        self.assert_hidden(".match", 1)
