"""Creating, copying, renaming and deleting keys, also those of the v2 API."""

import json
from contextlib import closing
from typing import Any

from playwright.sync_api import expect

from tests.console.browser import BrowserCase, SharedServerCase
from tests.support.clients.v2 import V2Connection, V2Request
from twistedkv.pb.keys import FROM_KEY
from twistedkv.pb.rpc_pb2 import (
    AuthUserAddRequest,
    RangeRequest,
)


class OperationTests(SharedServerCase):
    def test_one_key(self) -> None:
        """A key is created, copied, renamed and deleted."""
        self.open_with({"taken": "1"})
        page = self.page
        expect(self.row("taken")).to_be_visible()
        page.keyboard.press("n")
        dialog = self.dialog(name="taken", value="v")
        dialog.get_by_role("button", name="Create").click()
        expect(dialog).to_contain_text("already exists")
        self.dialog(name="new", ttl="500")
        dialog.get_by_role("button", name="Create").click()
        expect(page.get_by_role("heading", name="new")).to_be_visible()
        expect(page.locator(".facts")).to_contain_text("8 min")
        self.press("Copy to")
        self.dialog(name="copy").get_by_role("checkbox").check()  # the copy cannot have the lease
        self.confirm("Copy 1 key")
        expect(page.get_by_role("heading", name="copy", exact=True)).to_be_visible()
        self.press("Rename")
        expect(self.dialog(name="taken").get_by_role("group", name="Skipped")).to_contain_text("taken")
        expect(self.dialog().get_by_role("button", name="Rename")).to_be_disabled()
        self.confirm("Rename 1 key", name="moved")
        expect(page.get_by_role("heading", name="moved", exact=True)).to_be_visible()
        self.press("Delete")
        self.confirm("Delete 1 key")
        expect(page.get_by_text("This key does not exist")).to_be_visible()
        found = self.call(RangeRequest(key=FROM_KEY, range_end=FROM_KEY)).kvs
        self.assertEqual([(pair.key, pair.lease > 0) for pair in found], [(b"new", True), (b"taken", False)])

    def test_level(self) -> None:
        """All keys of a level are copied, renamed and deleted, after a question that names their number."""
        self.open_with({f"a/{number}": str(number) for number in range(120)})
        self.row("a/").click()
        page = self.page
        self.choose("Rename")
        self.confirm("Rename 120 keys", name="b/c")  # still a level
        expect(page.get_by_role("heading", name="b/c/", exact=True)).to_be_visible()
        self.assertEqual(self.call(RangeRequest(key=b"a/", range_end=b"a0")).count, 0)
        self.assertEqual(self.value_of("b/c/77"), "77")
        self.choose("Delete")
        self.confirm("Delete 120 keys", prefix="b/c/")
        expect(page.get_by_text("This cluster has no keys yet")).to_be_visible()

    def test_read_only(self) -> None:
        """With --read-only, there are no buttons for changes."""
        self.start_server()
        self.put("a", "1")
        self.call(AuthUserAddRequest(name="alice", password="secret"))
        self.open_console("--read-only")
        self.row("a").click()
        expect(self.page.locator(".value")).to_have_text("1")
        expect(self.page.get_by_role("button", name="Edit")).to_have_count(0)
        expect(self.page.get_by_role("button", name="New key")).to_have_count(0)
        self.page.get_by_role("link", name="Users").click()
        expect(self.page.get_by_text("No roles, so this user")).to_be_visible()
        expect(self.page.locator("main").get_by_role("button")).to_have_text(["Check"])


class V2Tests(BrowserCase):
    def test_v2_keys(self) -> None:
        """Keys of the v2 API have a view of their own, if there are any, and the findings mention them."""
        self.start_server()
        self.open_console()
        expect(self.page.get_by_role("link", name="Keys")).to_be_visible()
        expect(self.page.get_by_role("link", name="v2 keys")).to_have_count(0)
        connection = V2Connection(self.server)
        self.addCleanup(connection.close)
        self.assertEqual(connection.ask(V2Request("PUT", b"/v2/keys/a/b?value=old%0D%0A")).status, 201)
        self.page.reload()
        self.page.get_by_role("link", name="Cluster").click()
        expect(self.page.locator(".findings")).to_contain_text("there are keys of the v2 API")
        self.page.get_by_role("link", name="v2 keys").click()
        self.row("a/").click()
        self.row("b").click()
        expect(self.page.locator(".value")).to_have_text("old")
        self.press("Edit")
        self.confirm("Save", value="new\n")
        expect(self.page.locator(".value")).to_have_text("new")
        self.assertIn(rb'"new\r\n"', connection.ask(V2Request("GET", b"/v2/keys/a/b")).body)
        self.press("Delete")
        self.confirm("Delete")
        expect(self.row("b")).to_have_count(0)
        connection.ask(V2Request("PUT", b"/v2/keys/password?value=hunter2"))
        self.return_to(self.page)
        self.row("password").click()
        self.press("Show the value of /password")
        expect(self.page.locator(".value")).to_have_text("hunter2")

    def stored(self, method: str, path: str) -> dict[str, Any]:
        """Send a request to the v2 API, and return the node of its answer."""
        with closing(V2Connection(self.server)) as connection:
            return dict(json.loads(connection.ask(V2Request(method, f"/v2/keys{path}".encode())).body)["node"])

    def test_changed_meanwhile(self) -> None:
        """An open key follows changes. Saving keeps the typed text after a conflict, and the time that is left."""
        self.start_server()
        self.stored("PUT", "/a?value=first&ttl=5000")
        page = self.open_console(view="v2/%2fa")
        expect(page.locator(".value")).to_have_text("first")
        self.stored("PUT", "/a?value=second&ttl=5000")
        self.return_to(page)
        expect(page.locator(".value")).to_have_text("second")
        self.press("Edit")
        dialog = self.dialog(value="mine")
        self.stored("PUT", "/a?value=third&ttl=5000")
        self.return_to(page)
        expect(dialog.locator(".value")).to_have_text("third")
        self.confirm("Save")
        expect(dialog.get_by_role("alert")).to_be_visible()
        self.assertEqual(self.stored("PUT", "/a?refresh=true&ttl=500")["value"], "third")
        self.confirm("Save")
        expect(page.locator("main .value")).to_have_text("mine")
        self.assertIn(self.stored("GET", "/a")["ttl"], range(400, 501))

    def test_create(self) -> None:
        """The first directory and key are created. An existing key is not replaced."""
        self.start_server()
        page = self.open_console(view="v2")
        self.press("New directory")
        self.confirm("Create", name="/dür")
        expect(page.get_by_role("heading", name="/dür/")).to_be_visible()
        self.press("New key")
        expect(self.dialog().get_by_label("Name")).to_have_value("/dür/")
        self.confirm("Create", name="/dür/a b", value="1", ttl="500")
        expect(self.row("a b")).to_be_visible()
        self.press("New key")
        for name, shown in (("/dür/a b", "exists"), ("/dür/../b", '".."')):
            self.confirm("Create", name=name, value="2")
            expect(self.dialog().get_by_role("alert")).to_contain_text(shown)
        (node,) = self.stored("GET", "/d%C3%BCr")["nodes"]
        self.assertEqual((node["value"], "ttl" in node), ("1", True))
