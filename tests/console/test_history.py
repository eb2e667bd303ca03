"""Messages for changes, and the history of a folder."""

import json

from playwright.sync_api import expect

from tests.console.browser import BrowserCase
from tests.console.folders import MARKUP, FolderCase
from tests.support.servers.cases.console import PASSWORD, MemberConsoleCase
from twistedkv.console.actions.history import NAMED_KEYS, PAGE_ENTRIES
from twistedkv.pb import rpc_pb2 as pb


class MessageTests(FolderCase):
    def test_messages_of_a_key(self):
        """Creating, saving, uploading, restoring and deleting each store a message, which is shown as text."""
        self.open_with({"other": "1"})
        self.press("New key")
        self.finish("Create", name="k", value="1", message=MARKUP)
        self.press("Edit")
        self.page.get_by_label("New value").fill("2")
        self.page.get_by_role("textbox", name="Message").fill("geändert")
        self.page.keyboard.press("Control+Enter")
        expect(self.page.locator(".value")).to_have_text("2")
        self.page.locator("[type=file]").set_input_files({"name": "v", "mimeType": "text/plain", "buffer": b"3"})
        self.finish("Replace", message="uploaded")
        self.page.get_by_role("tab", name="History").click()
        self.page.get_by_role("button", name="Restore").last.click()
        self.finish("Restore", message="restored")
        self.press("Delete")
        self.finish("Delete 1 key", message="deleted")
        messages = self.page.locator(".revisions .message")
        expect(messages).to_have_text(["deleted", "restored", "uploaded", "geändert", MARKUP])

    def test_message_too_long(self):
        """Nothing is changed, and the user can shorten the message."""
        self.open_folder("f/", {"f/a": "1"})
        self.choose("Delete")
        self.confirm("Delete 1 key", message="ä" * 501)
        expect(self.dialog().get_by_role("alert")).to_be_visible()
        self.assertEqual(self.data(), {"f/a": "1"})
        self.press("Preview again")
        self.finish("Delete 1 key", message="short")


class KeyHistoryTests(FolderCase):
    def open_history(self, *values):
        """Give the key k these values, show its history, and return their revisions."""
        revisions = [self.call(pb.PutRequest(key=b"k", value=each.encode())).header.revision for each in values]
        self.open_page(f"{self.address}#/keys/k").get_by_role("tab", name="History").click()
        return revisions

    def test_value_from_before_a_compaction(self):
        """The value that a compaction has kept is compared and restored, also after another compaction."""
        self.put("k", "good")
        self.put_all({"other": "1"})
        self.put_all({"other": "2"})
        later = self.everything().header.revision
        self.call(pb.CompactionRequest(revision=later - 1))
        self.open_history("bad")
        expect(self.page.locator(".compared .changed")).to_have_text("goodbad")
        self.call(pb.CompactionRequest(revision=later))
        self.press("Restore")
        self.finish("Restore")
        self.assertEqual(self.value_of("k"), "good")

    def test_failed_restore(self):
        """A value that was compacted after it was listed is not restored, and the error is in view."""
        revisions = self.open_history(*map(str, range(60)))
        expect(self.page.locator(".compared .changed")).to_have_text("5859")
        self.call(pb.CompactionRequest(revision=revisions[-1]))
        self.page.get_by_role("button", name="Restore").last.click()
        expect(self.page.get_by_role("alert")).to_be_in_viewport()
        self.assertEqual(self.value_of("k"), "59")

    def test_chosen_revisions_stay(self):
        """A write adds its revision to the list, and leaves the comparison as it is."""
        revisions = self.open_history("a", "b", "c")
        self.page.get_by_label("Compare revision").select_option(str(revisions[0]))
        expect(self.page.locator(".compared .changed")).to_have_text("ac")
        self.put("k", "d")
        expect(self.page.locator(".revisions .preview")).to_have_text(["d", "c", "b", "a"])
        expect(self.page.get_by_label("Compare revision")).to_have_value(str(revisions[0]))
        expect(self.page.get_by_label("with revision")).to_have_value(str(revisions[2]))
        expect(self.page.locator(".compared .changed")).to_have_text("ac")


class FolderHistoryTests(FolderCase):
    def test_import_is_one_entry(self):
        """An import of several transactions appears as one entry, and its revision leads to the folder at that time."""
        self.open_folder("imported/", {"imported/a": "1"})
        self.press("History")
        entries = self.page.locator(".folder-history li")
        expect(entries).to_have_count(1)
        self.choose("Import")
        self.choose_file("a.json", json.dumps({f"k{number}": "1" for number in range(300)}))
        self.finish("Import 300 keys", message=MARKUP)
        expect(entries).to_have_count(2)
        expect(entries.first.locator(".message")).to_have_text(MARKUP)
        expect(entries.first.get_by_role("link")).to_have_count(NAMED_KEYS)
        expect(entries.first).to_contain_text(f"{300 - NAMED_KEYS} more")
        entries.last.get_by_role("button").click()
        expect(self.page.locator(".time.is-past")).to_be_visible()

    def test_earlier_changes(self):
        """Earlier changes are added on request, down to the compaction. Other folders are left out."""
        messages = [str(number) for number in range(PAGE_ENTRIES + 2)]
        self.call(*(pb.PutRequest(key=b"f/a", message=each.encode()) for each in messages))
        self.open_folder("f/", {"g/a": "1"})
        self.press("History")
        shown = self.page.locator(".folder-history .message")
        expect(shown).to_have_count(PAGE_ENTRIES)
        self.press("Show earlier changes")
        expect(shown).to_have_text(messages[::-1])
        expect(self.page.get_by_text("compacted")).to_be_visible()
        self.call(pb.PutRequest(key=b"f/a", message=b"new"))
        expect(shown).to_have_text(["new", *messages[::-1]])


class PermissionTests(MemberConsoleCase, BrowserCase):
    def test_restricted_user(self):
        """A user sees the authors in a folder that the user may read, and no history of all keys."""
        self.enable_authentication()
        self.act_as("root")
        self.put("config/web", "x")
        page = self.open_console("--user", f"alice:{PASSWORD}", view="keys/config/")
        self.press("History")
        expect(page.locator(".folder-history .author").first).to_have_text("root")
        page.evaluate("location.hash = '#/keys/%'")
        expect(page.get_by_role("heading", name="All keys")).to_be_visible()
        expect(page.locator(".detail .empty-state")).to_contain_text("permission")
        expect(page.get_by_role("button", name="History")).to_have_count(0)
