"""A folder as a table, its past, another folder beside it, export, import and undo."""

import json
import re
from pathlib import Path

from playwright.sync_api import expect

from tests.console.browser import NARROW, BrowserCase
from tests.console.folders import MARKUP, FolderCase
from tests.support.servers.cases.console import PASSWORD
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission


class TableTests(FolderCase):
    def test_edit_in_place(self):
        """Switches, a text and a deletion are saved in one revision after one diff, keep leases, and can be undone."""
        flags = {"f/a": "false", "f/b": "On", "f/gone": "x", f"f/{MARKUP}": MARKUP}
        lease = self.call(pb.LeaseGrantRequest(TTL=3000)).ID
        self.call(pb.PutRequest(key=b"f/leased", value=b"1", lease=lease))
        self.open_folder("f/", flags)
        page, before = self.page, self.everything().header.revision
        expect(page.get_by_role("row", name="leased")).to_contain_text(re.compile(r"(ago|now).*min.* left", re.DOTALL))
        expect(page.get_by_label(f"Value of f/{MARKUP}")).to_have_value(MARKUP)
        for name in ("f/a", "f/b"):
            page.get_by_role("switch", name=name).click()
        self.press("Remove f/gone")
        page.get_by_label("Value of f/leased").fill(MARKUP)
        page.keyboard.press("Enter")
        expect(self.planned).to_have_count(4)
        expect(self.dialog()).to_contain_text(MARKUP)
        self.confirm("Save 4 keys")
        expect(self.names).to_have_count(4)
        self.assertEqual(self.data(), {"f/a": "true", "f/b": "Off", "f/leased": MARKUP, f"f/{MARKUP}": MARKUP})
        self.assertEqual((self.everything().header.revision, self.everything().kvs[-1].lease), (before + 1, lease))
        self.undo()
        self.assertEqual(self.data(), flags | {"f/leased": "1"})

    def test_conflict(self):
        """The diff names a key that someone has changed since it was edited, and a later change stops the saving."""
        self.open_folder("f/", {"f/a": "1", "f/b": "1"})
        for name in ("f/a", "f/b"):
            self.page.get_by_label(f"Value of {name}").fill("mine")
        expect(self.row("f/")).to_contain_text("Unsaved")
        self.put_all({"f/a": "theirs"})
        self.press("Review and save")
        expect(self.dialog().get_by_role("alert")).to_contain_text("f/a")
        self.put_all({"f/b": "theirs"})
        self.confirm("Save 2 keys")
        expect(self.dialog().get_by_role("alert")).to_have_count(2)
        self.assertEqual(self.data(), {"f/a": "theirs", "f/b": "theirs"})
        self.confirm("Close")
        self.press("Discard the change to f/a")
        self.page.get_by_role("button", name="Discard", exact=True).click()
        expect(self.page.get_by_label("Value of f/b")).to_have_value("theirs")

    def test_sort_and_filter(self):
        """Order and filter cover keys beyond the first rows. Secrets are hidden, and long values are not fields."""
        pairs = {f"f/{number:03}": f"v{999 - number}" for number in range(150)}
        self.open_folder("f/", pairs | {"f/x/db_password": "hunter2", "f/x/lines": "a\nb"}, size=NARROW)
        expect(self.names).to_have_count(100)
        self.press("Show more rows")
        expect(self.names).to_have_count(152)
        self.page.get_by_role("button", name="Value", exact=True).click()
        expect(self.names.nth(2)).to_have_text("149")
        self.page.get_by_label("Filter by name or value").fill("X/")
        expect(self.names).to_have_text(["x/lines", "x/db_password"])
        expect(self.page.get_by_label("Value of f/").and_(self.page.get_by_role("textbox"))).to_have_count(0)
        self.press("Show the value of f/x/db_password")
        expect(self.page.get_by_label("Value of f/").and_(self.page.get_by_role("textbox"))).to_have_value("hunter2")
        self.assertEqual(self.page.locator(".detail").evaluate("(each) => each.scrollWidth"), NARROW[0])


class TimeTests(FolderCase):
    def test_bring_back_a_folder(self):
        """The slider shows a deleted folder, and more keys than fit into a transaction are brought back."""
        old = {f"gone/{number}": MARKUP for number in range(130)}
        self.open_folder("%", old | {"kept": "1"})
        self.call(pb.DeleteRangeRequest(key=b"gone/", range_end=b"gone0"))
        slider = self.open_time_panel().get_by_role("slider")
        expect(slider).to_have_attribute("max", str(self.everything().header.revision))
        slider.press("ArrowLeft")
        expect(self.page.get_by_role("row").nth(1)).to_contain_text(f"{MARKUP}deleted since")
        expect(slider).to_have_attribute("aria-valuetext", re.compile(r"\d:\d\d"))
        self.press("Revert all 130")
        expect(self.dialog()).to_contain_text("2 transactions")
        self.confirm("Revert 130 keys")
        expect(self.page.get_by_label("Value of gone/0", exact=True)).to_have_value(MARKUP)
        self.assertEqual(self.data(), old | {"kept": "1"})

    def test_link_from_the_first_page(self):
        """A deleted folder among the latest changes leads to the moment before."""
        self.open_with({f"gone/{number}": "1" for number in range(5)})
        self.call(pb.DeleteRangeRequest(key=b"gone/", range_end=b"gone0"))
        self.page.locator(".latest .deleted").get_by_role("link").click()
        expect(self.page.get_by_text("deleted since")).to_have_count(5)
        expect(self.page.get_by_role("slider")).to_have_attribute("aria-valuetext", re.compile(r"\d:\d\d"))

    def test_deleted_lately(self):
        """A folder that was deleted many changes ago is found among the deletions, where ended leases are left out."""
        self.open_with({f"{MARKUP}/{number}": "1" for number in range(5)})
        self.call(pb.DeleteRangeRequest(key=b"<", range_end=b"="))
        for number in range(120):
            lease = self.call(pb.LeaseGrantRequest(TTL=100)).ID
            self.call(pb.PutRequest(key=b"lock/%d" % number, lease=lease), pb.LeaseRevokeRequest(ID=lease))
        self.page.get_by_role("link", name="Go back in time").click()
        deleted = self.page.get_by_role("group", name="Go back in time").get_by_role("link")
        expect(deleted).to_have_text([f"{MARKUP}/, 5 keys"])
        deleted.click()
        self.press("Revert all 5")
        expect(self.dialog()).to_contain_text("5 to create")
        self.confirm("Revert 5 keys")
        expect(self.dialog()).to_have_count(0)
        self.assertEqual(len(self.data()), 5)

    def test_revert_chosen_keys(self):
        """Only the chosen keys are reverted. A time before the history shows the oldest revision."""
        self.put_all({"f/a": "old", "f/b": "old"})
        self.call(pb.CompactionRequest(revision=self.everything().header.revision))
        self.open_folder("f/", {"f/a": "new", "f/b": "new"})
        self.open_time_panel()
        self.press("1 hour ago")
        self.page.get_by_label("Select f/b").check()
        self.press("Revert 1 key")
        expect(self.planned).to_have_text(["f/b"])
        self.confirm("Revert 1 key")
        expect(self.page.get_by_label("Value of f/b")).to_have_value("old")
        self.assertEqual(self.data(), {"f/a": "new", "f/b": "old"})

    def test_undo_of_other_changes(self):
        """A new key and a deleted folder can be undone, the last change first, also by keyboard."""
        self.open_folder("f/", {"f/a": "1", "f/sub/b": "2"})
        self.press("New key here")
        self.confirm("Create", name="f/new", value="3")
        expect(self.page.get_by_role("heading", name="f/new")).to_be_visible()
        self.page.go_back()
        self.page.get_by_text("3 keys").last.wait_for()
        self.choose("Delete")
        self.confirm("Delete 3 keys")
        expect(self.page.locator("#notices")).to_contain_text("Deleted 3 keys")
        self.undo()
        self.assertEqual(self.data(), {"f/a": "1", "f/new": "3", "f/sub/b": "2"})
        self.page.keyboard.press("u")
        expect(self.planned).to_have_text(["f/new"])
        self.finish("Undo for 1 key")
        self.assertEqual(self.data(), {"f/a": "1", "f/sub/b": "2"})


class CompactionTests(FolderCase):
    def test_moment_that_is_shown(self):
        """The table of a compacted moment gives way to advice. Back at now, the slider begins at the compaction."""
        self.open_folder("f/", {"f/a": "1"})
        past = self.everything().header.revision
        self.put("f/a", "2")
        slider = self.open_time_panel().get_by_role("slider")
        expect(slider).to_have_attribute("max", str(past + 1))
        slider.fill(str(past))
        revert = self.page.get_by_role("button", name="Revert all")
        expect(revert).to_be_enabled()
        self.call(pb.CompactionRequest(revision=past + 1))
        self.put("f/a", "3")
        expect(self.page.get_by_role("alert")).to_contain_text("Now")
        expect(revert).to_have_count(0)
        self.page.get_by_role("button", name="Now", exact=True).click()
        expect(slider).to_have_attribute("min", str(past + 1))


class TransferTests(FolderCase):
    def test_compare_and_copy(self):
        """A folder is compared with its neighbour, line by line, too, and a chosen key is copied across."""
        pairs = {"c/prod/a": "1", "c/test/a": "1", "c/prod/b": "x\ny", "c/test/b": f"x\n{MARKUP}", "c/test/c": "3"}
        self.open_folder("c/prod/", pairs)
        self.press("Compare")
        expect(self.names).to_have_text(["b", "c", "a"])
        self.press("c/prod/b line by line")
        expect(self.page.locator(".difference .changed")).to_have_text(f"y{MARKUP}")
        self.page.get_by_label("Select c/prod/c").check()
        self.press("Copy 1 key to prod/")
        expect(self.planned).to_have_text(["c/prod/c"])
        self.confirm("Copy 1 key")
        expect(self.names).to_have_text(["b", "a", "c"])
        self.assertEqual(self.data(), pairs | {"c/prod/c": "3"})

    def test_compare_white_space(self):
        """Short values that differ only in white space have signs, in their row and line by line."""
        self.open_folder("c/prod/", {"c/prod/k": "a", "c/test/k": "a "})
        self.press("Compare")
        expect(self.page.locator(".sides .short-value")).to_have_text(["a", "a·"])
        self.press("line by line")
        expect(self.page.locator(".difference .changed td")).to_have_text(["a", "a·"])

    def test_compare_with_secrets(self):
        """The lines of a value stay hidden if only the other folder's name suggests a secret."""
        self.open_folder("plain/", {"plain/a": "x\ny", "secrets/a": "x\nhunter2"})
        self.press("Compare")
        self.press("line by line")
        expect(self.page.get_by_role("button", name="Show the value of secrets/a")).to_have_count(2)
        expect(self.page.locator("main")).not_to_contain_text("hunter2")

    def test_export_and_import(self):
        """An export is JSON or YAML. It is imported under another prefix after a preview, and that can be undone."""
        pairs = {"a/1": MARKUP, "a/2": "ü", "b/2": "other"}
        self.open_folder("a/", pairs)
        self.choose("Export")
        expect(self.dialog().locator("pre")).to_contain_text(MARKUP)
        with self.page.expect_download() as download:
            self.confirm("Download")
        path = download.value.path()
        self.assertEqual(
            json.loads(Path(path).read_text()), [{"key": key, "value": pairs[key]} for key in ("a/1", "a/2")]
        )
        self.choose("Export")
        self.dialog().get_by_label("YAML").check()
        with self.page.expect_download() as download:
            self.confirm("Download")
        path = download.value.path()
        self.assertRaises(ValueError, json.loads, Path(path).read_text())
        self.choose("Import")
        self.dialog().get_by_label("File", exact=True).set_input_files(path)
        expect(self.dialog().get_by_label("Source folder")).to_have_value("a/")
        self.dialog().get_by_label("Destination folder").fill("")
        expect(self.dialog()).to_contain_text("2 unchanged")
        self.dialog().get_by_label("Source folder").fill("a")
        self.dialog().get_by_label("Destination folder").fill("b")
        expect(self.planned).to_have_text(["b/1", "b/2"])
        self.assertEqual(self.data(), pairs)
        self.finish("Import 2 keys")
        self.assertEqual(self.data(), pairs | {"b/1": MARKUP, "b/2": "ü"})
        self.undo()
        self.assertEqual(self.data(), pairs)

    def test_import_with_a_format(self):
        self.open_folder("a/", {"a/host": "old"})
        self.choose("Import")
        self.choose_file("app.conf", "[db]\nport = '1' ; new\n")
        expect(self.dialog()).to_contain_text("--format")
        self.dialog().get_by_label("Format").select_option("ini")
        self.finish("Import 1 key")
        self.assertEqual(self.data(), {"a/host": "old", "a/db/port": "1"})

    def test_import_after_a_change(self):
        """An import does not overwrite what was written after its preview."""
        self.open_folder("a/", {"a/HOST": "old"})
        self.choose("Import")
        self.choose_file(".env", "HOST=mine\nPORT=1\n")
        expect(self.planned).to_have_count(2)
        self.put_all({"a/HOST": "theirs"})
        self.confirm("Import 2 keys")
        expect(self.dialog().get_by_role("alert")).to_be_visible()
        self.assertEqual(self.data(), {"a/HOST": "theirs"})

    def test_files_of_other_programs(self):
        """Keys go into the open folder, nested settings become keys, and an invalid file cannot be imported."""
        self.open_folder("a/", {"a/1": "1"})
        self.choose("Import")
        for name, content, keys in (
            (".env", "\ufeffHOST=db\r\n", ["a/HOST"]),
            ("settings.json", '{"db": {"port": 1}}', ["a/db/port"]),
            ("app.toml", "[cache]\nsize = 1\n", ["a/cache/size"]),
            ("app.ini", "[mail]\nhost = mx\n", ["a/mail/host"]),
            ("broken.json", '[{"key": "x", "value": "1"}, {', []),
        ):
            self.choose_file(name, content)
            expect(self.planned).to_have_text(keys)
        expect(self.dialog().get_by_role("alert")).to_contain_text("broken.json")
        expect(self.dialog().get_by_role("button", name="Import")).to_be_disabled()
        self.assertEqual(self.data(), {"a/1": "1"})


class RestrictedTests(BrowserCase):
    def test_undo_with_leases(self):
        """A user who may not list the leases can undo the change and the deletion of keys that have one."""
        self.start_server(plaintext=True)
        self.grant(0x20, ["f/a", "theirs"], "old")
        self.grant(0x30, ["f/b"], "old")
        self.add_users(alice=[Permission(permType=Permission.READWRITE, key=b"f/", range_end=b"f0")])
        page = self.open_console("--user", f"alice:{PASSWORD}", view="keys/f/")
        page.get_by_label("Value of f/a").fill("new")
        self.press("Remove f/b")
        self.press("Review and save")
        self.confirm("Save 2 keys")
        self.press("Undo")
        expect(page.locator("#notices")).to_contain_text("Undid the edit of 2 keys")
        self.act_as("root")
        pairs = self.call(pb.RangeRequest(key=b"f/", range_end=b"f0")).kvs
        self.assertEqual([(each.value, each.lease) for each in pairs], [(b"old", 0x20), (b"old", 0x30)])

    def test_more_than_may_be_read(self):
        """The first page's link to all keys offers no tools that the cluster would refuse. The own folder has them."""
        self.start_server(plaintext=True)
        self.put("f/a", "1")
        self.add_users(alice=[Permission(key=b"f/", range_end=b"f0")])
        page = self.open_console("--user", f"alice:{PASSWORD}")
        page.get_by_role("link", name="Go back in time").click()
        expect(page.get_by_text("do not have permission to read")).to_be_visible()
        expect(page.locator(".detail").get_by_role("button")).to_have_count(0)
        self.row("f/").click()
        expect(self.open_menu().filter(has_text=re.compile("Export|Import|Rename|Delete"))).to_have_text(["Export"])
        expect(page.locator(".detail").get_by_role("rowheader")).to_have_text(["a"])
        expect(page.get_by_label("Value of f/a")).to_have_count(0)
