"""The dialog that shows a plan and applies it, the jobs that do so, and undo."""

import json
import re
from base64 import b64encode

from playwright.sync_api import expect

from tests.console.browser import NARROW, WIDE
from tests.console.folders import FolderCase
from twistedkv.pb import rpc_pb2 as pb


class PreviewTests(FolderCase):
    def test_keys_that_came_after_the_preview(self):
        """A deletion stops if there are more keys than it showed. The next preview asks for the prefix."""
        self.open_folder("f/", {"f/a": "1", "f/z": "1"})
        self.choose("Delete")
        expect(self.planned).to_have_text(["f/a", "f/z"])
        self.put_all({f"f/b{number}": "1" for number in range(110)})
        self.confirm("Delete 2 keys")
        expect(self.dialog().get_by_role("alert")).to_be_visible()
        expect(self.dialog().get_by_role("button", name="Delete")).to_be_disabled()
        self.assertEqual(len(self.data()), 112)
        expect(self.dialog().get_by_role("button", name="Preview again")).to_be_focused()
        self.page.keyboard.press("Enter")
        expect(self.dialog()).to_contain_text("12 more")
        self.confirm("Delete 112 keys", prefix="f")
        expect(self.dialog().get_by_role("alert")).to_contain_text("f/")
        self.assertEqual(len(self.data()), 112)
        self.finish("Delete 112 keys", prefix="f/")
        expect(self.notice).to_contain_text("112 keys in f/")
        self.undo()
        self.assertEqual(len(self.data()), 112)

    def test_earlier_plan_is_not_applied(self):
        """While the plan for another name is made, the one on the screen cannot be confirmed."""
        self.open_folder("f/", {"f/a": "1"})
        self.choose("Copy to")
        self.dialog(name="g/")
        expect(self.planned).to_have_text(["g/a"])
        held = []
        self.page.route("**/copy", lambda route: held.append(route))  # noqa: PLW0108  # Playwright marks the function
        with self.page.expect_request("**/copy"):
            self.dialog(name="h/")
            self.page.keyboard.press("Enter")
        expect(self.dialog().get_by_role("button", name="Copy")).to_be_disabled()
        self.page.unroute("**/copy")
        self.finish("Copy 1 key", name="i/")
        expect(self.notice).to_contain_text("from f/ to i/")
        self.assertEqual(self.data(), {"f/a": "1", "i/a": "1"})
        self.undo()
        expect(self.notice).to_contain_text("from f/ to i/")

    def test_leases(self):
        """Keys of live leases are named and left alone, unless the user includes them. The same goes for ended ones."""
        self.grant(0x51, ["f/lock"], "held")
        self.open_folder("f/", {"f/a": "1"})
        self.choose("Delete")
        expect(self.dialog().get_by_role("group", name="Skipped")).to_contain_text("f/lock")
        expect(self.planned).to_have_text(["f/a"])
        include = self.dialog().get_by_role("checkbox")
        include.press("Space")
        expect(self.planned).to_have_text(["f/a", "f/lock"])
        expect(include).to_be_focused()
        self.finish("Delete 2 keys")
        self.call(pb.LeaseRevokeRequest(ID=0x51))
        self.press("Undo")
        expect(self.planned).to_have_text(["f/a"])
        self.assertEqual(self.data(), {})
        include.check()
        expect(self.dialog().get_by_role("listitem").last).to_contain_text("never expire")
        self.finish("Undo for 2 keys")
        self.assertEqual(self.data(), {"f/a": "1", "f/lock": "held"})

    def test_diffs_on_a_phone(self):
        """The changed line of a long value is marked, broken JSON gets a warning, and secrets need a click."""
        config = json.dumps({f"setting-{number}": "x" * 60 for number in range(40)} | {"port": 80}, indent=1)
        self.open_folder("f/", {"f/config": config, "f/url": "none"}, size=NARROW)
        self.choose("Import")
        values = {"config": config.replace("80\n", "80,\n"), "url": "postgres://app:hunter2@db/app"}
        self.choose_file("keys.json", json.dumps([{"key": key, "value": value} for key, value in values.items()]))
        dialog = self.dialog()
        expect(dialog.get_by_role("deletion")).to_have_text(['"port": 80'])
        expect(dialog.get_by_role("insertion")).to_have_text(['"port": 80,'])
        expect(dialog).to_contain_text("setting-39")
        expect(dialog).not_to_contain_text("setting-20")
        expect(dialog.get_by_role("alert")).to_contain_text(re.compile("f/config.*JSON"))
        expect(dialog).not_to_contain_text("hunter2")
        self.press("Show the value of f/url")
        expect(dialog).to_contain_text("hunter2")
        expect(dialog.get_by_role("button", name="Import 2 keys")).to_be_in_viewport(ratio=1)
        for box in (dialog, dialog.locator(".plan-body"), dialog.locator(".planned")):
            self.assertTrue(box.evaluate("(each) => each.scrollWidth <= each.clientWidth"))

    def test_copy_of_a_secret(self):
        """A secret stays hidden when it is copied to a harmless name. A long value that is new is folded."""
        self.open_folder("secrets/", {"secrets/a": "hunter2" + "\nline" * 7})
        self.choose("Copy to")
        self.dialog(name="plain/")
        expect(self.planned).to_have_text(["plain/a"])
        expect(self.dialog()).not_to_contain_text("hunter2")
        self.press("Show the value of plain/a")
        expect(self.dialog().get_by_role("insertion")).to_have_count(3)
        self.press("Show more")
        expect(self.dialog().get_by_role("insertion")).to_have_count(8)

    def test_chosen_key_that_the_filter_hides(self):
        """A tick counts while its row is hidden, and a button says so if it would delete the key."""
        pairs = {"c/prod/one": "1", "c/test/one": "2", "c/test/two": "2", "c/test/two-more": "2"}
        self.open_folder("c/prod/", pairs)
        self.press("Compare")
        self.page.get_by_label("Select c/prod/one").check()
        self.page.get_by_label("Filter by name or value").fill("two")
        expect(self.names).to_have_text(["two", "two-more"])
        expect(self.page.locator(".table-bar")).to_contain_text("1 not shown")
        self.press("Copy 1 key to prod/")
        self.finish("Copy 1 key")
        self.assertEqual(self.data(), pairs | {"c/prod/one": "2"})
        buttons = self.page.locator(".table-bar").get_by_role("button", name="/")
        expect(buttons).to_have_text(["Copy all matching keys to prod/", "Copy all matching keys to test/"])
        self.page.get_by_label("Select c/prod/two", exact=True).check()
        expect(buttons).to_have_text(["Copy 1 key to prod/", "Delete 1 key in test/"])
        self.put_all({"c/prod/two": "2"})
        expect(buttons).to_have_text(["Copy 0 keys to prod/", "Copy 0 keys to test/"])


class ManyDeletionsTests(FolderCase):
    def test_revert_of_all_keys(self):
        """A revert that deletes many keys needs a typed confirmation, and so does its redo."""
        self.open_folder("f/", {"f/a": "1"})
        past = self.everything().header.revision
        for folder in "fg":
            self.put_all({f"{folder}/{number}": "1" for number in range(60)})
        self.show_folder(f"%?{past}")
        self.press("Revert all 120")
        self.confirm("Revert 120 keys", prefix="no")
        expect(self.dialog().get_by_role("alert")).to_be_visible()
        self.assertEqual(len(self.data()), 121)
        self.finish("Revert 120 keys", prefix="delete")
        self.undo()
        self.press("Redo")
        self.finish("Redo for 120 keys", prefix="delete")
        self.assertEqual(self.data(), {"f/a": "1"})


class JobMessageTests(FolderCase):
    def test_covers_nothing(self):
        self.open_folder("f/", {"f/a": "1"})
        self.choose("Delete")
        self.finish("Delete 1 key")
        for width, height in (WIDE, NARROW):
            self.page.set_viewport_size({"width": width, "height": height})
            main, message = (self.page.locator(each).bounding_box() for each in ("main", ".notice.job"))
            self.assertGreaterEqual(message["y"], main["y"] + main["height"])
            expect(self.notice.get_by_role("button", name="Undo")).to_be_in_viewport(ratio=1)

    def test_failure_stays(self):
        """The message of a job that has failed in the background is not replaced by that of the next job."""
        self.open_folder("f/", {"f/a": "1"})
        job = {"job": "j", "kind": "delete", "undone": 0, "place": "", "state": "running", "problem": ""}
        job |= {"done": 100, "of": 900, "omitted": [], "ageS": 1, "isUndone": False}
        failed = json.dumps(job | {"state": "stopped", "problem": "the disk is full"}) + "\n"
        self.page.route("**/made-changes", lambda route: route.fulfill(json=[job]))
        self.page.route("**/job", lambda route: route.fulfill(body=failed))
        self.page.reload()
        expect(self.notice).to_contain_text("disk is full")
        self.choose("Delete")
        self.finish("Delete 1 key")
        expect(self.notice.locator(".job")).to_contain_text(["disk is full", "f/a"])


class UndoTests(FolderCase):
    def save(self, key, value):
        self.page.get_by_label(f"Value of {key}").fill(value)
        self.press("Review and save")
        self.finish("Save 1 key")

    def test_key_only_previews(self):
        """In another folder, "u" names the change with its place and age. Only a confirmation undoes it."""
        self.open_folder("prod/", {"prod/a": "old", "test/a": "1"})
        self.save("prod/a", "new")
        expect(self.notice).to_contain_text("prod/a")
        self.show_folder("test/")
        self.page.keyboard.press("u")
        expect(self.dialog()).to_have_accessible_name(re.compile("Undo.*prod/a"))
        expect(self.dialog()).to_have_accessible_description(re.compile(r"\d+ \w+ ago"))
        button = self.dialog().get_by_role("button", name="Undo for 1 key")
        expect(button).to_be_enabled()
        for key in ("u", "Space", "Enter"):
            self.page.keyboard.press(key)
        expect(button).to_be_enabled()
        self.assertEqual(self.value_of("prod/a"), "new")
        for key in ("Tab", "Tab", "Tab", "Tab", "Enter"):  # the list, the message, Cancel, the button
            self.page.keyboard.press(key)
        expect(self.notice).to_contain_text(re.compile("Undid.*prod/a"))
        self.assertEqual(self.value_of("prod/a"), "old")
        self.press("Redo")
        expect(self.notice).to_contain_text(re.compile("Redid.*prod/a"))
        self.assertEqual(self.value_of("prod/a"), "new")

    def test_key_that_was_changed_since(self):
        """The button of the message shows a preview if it cannot take back everything."""
        self.open_folder("f/", {"f/a": "1", "f/b": "1"})
        self.choose("Delete")
        self.finish("Delete 2 keys")
        self.put_all({"f/b": "theirs"})
        self.press("Undo")
        expect(self.dialog().get_by_role("group", name="Skipped")).to_contain_text("f/b")
        self.assertEqual(self.data(), {"f/b": "theirs"})
        self.finish("Undo for 1 key")
        expect(self.notice).to_contain_text("Skipped 1 key")
        self.assertEqual(self.data(), {"f/a": "1", "f/b": "theirs"})

    def test_earlier_change_after_a_reload(self):
        """Any change of the session can be undone from the list."""
        self.open_folder("f/", {"f/early": "old", "f/late": "old"})
        for key in ("f/early", "f/late"):
            self.save(key, "new")
        self.page.reload()
        self.press("Your changes")
        self.dialog().get_by_role("listitem").filter(has_text="f/early").get_by_role("button", name="Undo").click()
        self.finish("Undo for 1 key")
        self.assertEqual(self.data(), {"f/early": "old", "f/late": "new"})


class JobTests(FolderCase):
    """A real job ends too soon to be watched, so the test answers for the server. tests/long has a real one."""

    def test_running_job(self):
        """A job outlives its dialog, a lost connection and a reload. Only its button stops it."""
        self.open_folder("f/", {"f/a": "1"})
        job = {"job": "j", "kind": "delete", "undone": 0, "place": b64encode(b"f/").decode(), "state": "running"}
        job |= {"problem": "", "done": 100, "of": 900, "omitted": [], "ageS": 1, "isUndone": False}
        page, stops = self.page, []

        def stop(route):
            stops.append(route.request.post_data_json)
            job["state"] = "stopped"
            route.fulfill(body="null")

        page.route(re.compile("/(apply|job)$"), lambda route: route.fulfill(body=json.dumps(job) + "\n"))
        page.route("**/made-changes", lambda route: route.fulfill(json=[job]))
        page.route("**/stop", stop)
        self.choose("Delete")
        self.confirm("Delete 1 key")
        expect(self.dialog().get_by_role("progressbar")).to_have_attribute("value", "100")
        page.keyboard.press("Escape")
        page.route("**/job", lambda route: route.abort())
        expect(self.notice).to_contain_text("Connection lost")
        job["done"] = 200
        page.unroute("**/job")
        expect(self.notice).to_contain_text("200 of 900")
        page.reload()
        expect(self.notice).to_contain_text("200 of 900")
        self.assertEqual(stops, [])
        self.press("Stop")
        expect(self.notice.get_by_role("button", name="Undo")).to_have_accessible_description(re.compile("200 of 900"))
        self.assertEqual(stops, [{"job": "j"}])
