"""Edits while a save is slow or loses its response, and edits of keys that the table does not list."""

from playwright.sync_api import expect

from tests.console.folders import FolderCase
from twistedkv.pb import rpc_pb2 as pb


class SavingCase(FolderCase):
    def button(self, name):
        return self.page.get_by_role("button", name=name, exact=True)

    def pause_member(self):
        self.server.pause()
        self.addCleanup(self.server.resume)

    def lose_response(self, stream):
        """The next request for this stream is carried out, but the page gets no response."""

        def lose(route):
            route.fetch()
            route.abort()

        self.page.route(f"**/ui/{stream}", lose, times=1)


class EditorSavingTests(SavingCase):
    def edit(self, text):
        self.open_with({"k": "old", "other": "1"})
        self.row("k").click()
        self.press("Edit")
        self.field = self.page.get_by_label("New value")
        self.field.fill(text)

    def save_slowly(self):
        self.pause_member()
        self.press("Save")
        expect(self.button("Saving…")).to_be_disabled()
        expect(self.button("Cancel")).to_be_disabled()

    def test_typing_during_a_save(self):
        """What is typed during a save stays in the editor, as an edit of the saved value and without a conflict."""
        self.edit("first")
        self.save_slowly()
        self.field.fill("second")
        self.server.resume()
        expect(self.page.locator(".editor .changed")).to_have_text("firstsecond")
        expect(self.page.get_by_role("alert")).to_have_count(0)
        self.press("Save")
        expect(self.page.locator(".value")).to_have_text("second")

    def test_leaving_during_a_save(self):
        """The text stays a draft if the user opens another key during the save, even if it is the old value."""
        self.edit("first")
        self.save_slowly()
        self.field.fill("old")
        self.row("other").click()
        self.server.resume()
        expect(self.page.locator("#notices")).to_contain_text("Saved")
        self.row("k").click()
        self.press("Continue")
        expect(self.page.locator(".editor .changed")).to_have_text("firstold")
        expect(self.page.get_by_role("alert")).to_have_count(0)

    def test_lost_response(self):
        """The edit ends when the key has the saved value."""
        self.edit("new")
        self.lose_response("edit")
        self.press("Save")
        expect(self.page.locator(".value")).to_have_text("new")
        expect(self.page.get_by_role("alert")).to_have_count(0)
        expect(self.page.locator(".key-heading .badge")).to_have_count(0)

    def test_repeated_restore(self):
        """A restore that is repeated after a lost response succeeds, and writes nothing."""
        self.put("k", "first")
        self.open_with({"k": "second"})
        self.row("k").click()
        self.page.get_by_role("tab", name="History").click()
        self.press("Restore")
        self.lose_response("edit")
        self.confirm("Restore")
        expect(self.dialog().get_by_role("alert")).to_be_visible()
        self.finish("Restore")
        self.assertEqual([(each.value, each.version) for each in self.everything().kvs], [(b"first", 3)])

    def test_renamed_and_back(self):
        """A key that has its old value again is no conflict."""
        self.edit("new")
        self.delete("k")
        expect(self.button("Copy draft")).to_be_visible()
        self.put("k", "old")
        self.press("Save")
        expect(self.page.locator(".value")).to_have_text("new")

    def test_error_in_view(self):
        """The error of a save is in view, even if the differences are long."""
        self.edit("line\n" * 200)
        expect(self.page.locator(".editor .changed").nth(100)).to_be_attached()
        self.page.route("**/ui/edit", lambda route: route.abort())
        self.page.keyboard.press("Control+Enter")
        expect(self.page.locator(".editor").get_by_role("alert")).to_be_in_viewport()


class TableSavingTests(SavingCase):
    def field(self, name):
        return self.page.get_by_label(f"Value of {name}", exact=True)

    def test_typing_during_a_save(self):
        """What is typed during a save stays an edit, even if it is the old value, and is saved without a warning."""
        self.open_folder("f/", {"f/a": "old", "f/b": "old"})
        for name in ("f/a", "f/b"):
            self.field(name).fill("first")
        self.press("Review and save")
        expect(self.planned).to_have_count(2)
        self.pause_member()
        self.confirm("Save 2 keys")
        self.press("Continue in the background")
        expect(self.button("Saving…")).to_be_disabled()
        self.field("f/a").fill("old")
        self.server.resume()
        self.press("Review and save")
        expect(self.planned).to_have_text(["f/a"])
        expect(self.dialog().get_by_role("alert")).to_have_count(0)
        self.finish("Save 1 key")
        self.assertEqual(self.data(), {"f/a": "old", "f/b": "first"})

    def test_lost_response(self):
        """Edits end when the keys are as the user has saved them."""
        self.open_folder("f/", {"f/a": "old", "f/b": "old"})
        self.field("f/a").fill("new")
        self.press("Remove f/b")
        self.press("Review and save")
        self.lose_response("apply")
        self.confirm("Save 2 keys")
        self.confirm("Close")
        expect(self.page.locator(".table-bar")).to_have_count(0)
        self.assertEqual(self.data(), {"f/a": "new"})

    def test_renamed_folder(self):
        """Edits of keys that are gone stay in the table. Each is dropped alone, or saved only if the user says so."""
        self.open_folder("f/", {"f/old/a": "1", "f/old/b": "1", "f/z": "1"})
        for name in ("f/old/a", "f/old/b", "f/z"):
            self.field(name).fill("mine")
        self.call(pb.DeleteRangeRequest(key=b"f/old/", range_end=b"f/old0"))
        self.put_all({"f/new/a": "1", "f/new/b": "1"})
        expect(self.names).to_have_text(["old/a", "old/b", "new/a", "new/b", "z"])
        expect(self.page.get_by_label("Create it again")).to_have_count(2)
        self.press("Review and save")
        self.finish("Save 1 key")
        renamed = {"f/new/a": "1", "f/new/b": "1", "f/z": "mine"}
        self.assertEqual(self.data(), renamed)
        expect(self.button("Review and save")).to_be_disabled()
        self.press("Discard the change to f/old/a")
        expect(self.field("f/old/a")).to_have_count(0)
        self.page.get_by_label("Create it again").check()
        self.press("Review and save")
        self.finish("Save 1 key")
        self.assertEqual(self.data(), renamed | {"f/old/b": "mine"})

    def test_deleted_during_the_review(self):
        """A new preview does not offer to create a key that was deleted after the first one."""
        self.open_folder("f/", {"f/a": "1"})
        self.field("f/a").fill("mine")
        self.press("Review and save")
        expect(self.planned).to_have_count(1)
        self.delete("f/a")
        self.confirm("Save 1 key")
        self.press("Preview again")
        expect(self.planned).to_have_count(0)
        expect(self.dialog().get_by_role("alert")).to_contain_text("f/a")
        self.confirm("Close")
        expect(self.field("f/a")).to_have_value("mine")
        self.assertEqual(self.data(), {})

    def test_edit_stays_visible(self):
        """An edit is shown even if the filter excludes its key, or if the stored value no longer fits into a field."""
        self.open_folder("f/", {"f/a": "1", "f/b": "1", "f/c": "1"})
        self.field("f/a").fill("mine")
        self.put("f/a", "two\nlines")
        self.page.get_by_label("Filter by name or value").fill("c")
        expect(self.names).to_have_text(["a", "c"])
        expect(self.field("f/a")).to_have_value("mine")
        self.press("Discard the change to f/a")
        expect(self.names).to_have_text(["c"])
