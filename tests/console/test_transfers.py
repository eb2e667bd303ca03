"""Keys are imported, copied, renamed and created as the page has shown them."""

import json
from pathlib import Path

from playwright.sync_api import expect

from tests.console.browser import NARROW, WIDE, BrowserCase
from tests.console.folders import FolderCase
from tests.support.servers.cases.console import PASSWORD
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission


def export_of(*keys):
    return json.dumps([{"key": key, "value": "1"} for key in keys])


class ImportDialogTests(FolderCase):
    def test_corrected_file(self):
        """A file that is chosen again is read again."""
        path = Path(self.mktemp() + ".env").resolve()
        self.open_folder("f/", {"f/a": "1"})
        self.choose("Import")
        for value in ("wrong", "corrected"):
            path.write_text(f"HOST={value}\n")
            self.dialog().get_by_label("File", exact=True).set_input_files(path)
            expect(self.dialog().get_by_role("insertion")).to_have_text([value])
        self.finish("Import 1 key")
        self.assertEqual(self.value_of("f/HOST"), "corrected")

    def test_source_folder(self):
        """The folder of an export is suggested until the user types one. Settings have none."""
        self.open_folder("dst/", {"dst/own": "1"})
        self.choose("Import")
        source = self.dialog().get_by_label("Source folder")
        for name, content, folder, keys in (
            ("src (1).json", export_of("src/db/a", "src/db/b"), "src/", ["dst/db/a", "dst/db/b"]),
            ("app.toml", "[db]\nport = 1\n", "", ["dst/db/port"]),
            ("src-db-2027-01-09.json", export_of("src/db/a"), "src/db/", ["dst/a"]),
            ("dst-eu.json", export_of("dst/eu/own"), "dst/", ["dst/eu/own"]),
            ("backup.json", export_of("src/db/c"), "src/", ["dst/db/c"]),
            ("other.json", export_of("src/a", "src/db/b"), "src/", ["dst/a", "dst/db/b"]),
        ):
            self.choose_file(name, content)
            expect(self.planned).to_have_text(keys)
            expect(source).to_have_value(folder)
        source.fill("")
        expect(self.planned).to_have_text(["dst/src/a", "dst/src/db/b"])

    def test_empty_store(self):
        """Without a destination, the keys keep their names."""
        self.open_with({})
        self.press("Import")
        self.choose_file("src.json", export_of("src/a"))
        self.finish("Import 1 key")
        self.assertEqual(self.data(), {"src/a": "1"})


class CopyDialogTests(FolderCase):
    def test_copy_of_the_past(self):
        """The keys that are shown are copied, even if the folder is gone. The past offers no other change."""
        self.open_folder("f/", {"f/a": "then"})
        past = self.everything().header.revision
        self.put_all({"f/a": "now", "f/b": "now"})
        self.show_folder(f"f/?{past}")
        expect(self.page.get_by_text("created since")).to_be_visible()
        expect(self.open_menu()).to_have_text(["Watch changes", "Export", "Copy to…"])
        self.call(pb.DeleteRangeRequest(key=b"f/", range_end=b"f0"))
        self.page.reload()
        self.choose("Copy to")
        expect(self.dialog().get_by_role("heading", level=2)).to_contain_text(str(past))
        self.finish("Copy 1 key", name="g/")
        self.assertEqual(self.data(), {"g/a": "then"})

    def test_rename_into_itself(self):
        self.open_folder("n/", {"n/a": "new", "n/old/a": "old"})
        self.choose("Rename")
        self.finish("Rename 2 keys", name="n/old/")
        expect(self.notice).to_contain_text("2 keys")
        self.assertEqual(self.data(), {"n/old/a": "new", "n/old/old/a": "old"})

    def test_rename_with_unsaved_edits(self):
        """The rename is refused, and names the edited key."""
        self.open_folder("f/", {"f/a": "1", "f/b": "1"})
        self.page.get_by_label("Value of f/b").fill("typed")
        self.choose("Rename")
        expect(self.dialog().get_by_role("alert")).to_contain_text("f/b")
        expect(self.dialog().get_by_role("button", name="Rename")).to_be_disabled()
        self.confirm("Cancel")
        self.page.get_by_label("Value of f/b").fill("1")
        self.choose("Rename")
        self.finish("Rename 2 keys", name="g/")

    def test_refused_key_leaves_no_lease(self):
        self.open_folder("f/", {"f/a": "1"})
        self.press("New key here")
        self.confirm("Create", name="f/a", ttl="1000")
        expect(self.dialog().get_by_role("alert")).to_be_visible()
        self.assertEqual(len(self.call(pb.LeaseLeasesRequest()).leases), 0)

    def test_whole_labels(self):
        """A comparison does not cut the names of its folders."""
        self.open_folder("production-eu/", {"production-eu/a": "1", "production-us/b": "1"})
        self.press("Compare")
        badges = self.page.locator(".sides .badge")
        expect(badges).to_contain_text(["production-eu/", "production-us/"])
        for width, height in (WIDE, NARROW):
            self.page.set_viewport_size({"width": width, "height": height})
            self.assertTrue(badges.evaluate_all("(all) => all.every((each) => each.scrollWidth <= each.clientWidth)"))


class UnreadableFolderTests(BrowserCase):
    def test_copy_and_compare(self):
        """Only the user's own folders are suggested, and a refusal names the folder."""
        self.start_server(plaintext=True)
        self.put_all({"c/mine/a": "1", "c/other/a": "1", "c/secret/a": "1"})
        folders = (b"c/mine", b"c/other")
        self.add_users(
            alice=[
                Permission(permType=Permission.READWRITE, key=name + b"/", range_end=name + b"0") for name in folders
            ]
        )
        page = self.open_console("--user", f"alice:{PASSWORD}", view="keys/c/mine/")
        self.press("Compare")
        expect(page.get_by_label("Compare with")).to_have_value("c/other/")
        expect(page.locator("#siblings option")).to_have_count(1)
        page.get_by_label("Compare with").fill("c/secret/")
        expect(page.locator(".detail").get_by_role("alert")).to_contain_text("c/secret/")
        self.choose("Copy to")
        expect(self.dialog(name="c/secret/").get_by_role("alert")).to_contain_text("c/secret/")
