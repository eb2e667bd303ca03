"""The console's main tasks with a real etcd. tests/long/console has more views, and more releases of etcd."""

from playwright.sync_api import expect

from tests.console.browser import BrowserCase
from tests.support.servers.launchers.processes import EtcdProcess
from twistedkv.pb import rpc_pb2 as pb


class RealEtcdTests(BrowserCase):
    def setUp(self) -> None:
        super().setUp()
        self.start_server(kind=EtcdProcess)
        for name in ("lost", "good"):
            self.put("shop/mode", name)
        self.put("shop/port", "80")

    def stored(self) -> dict[bytes, bytes]:
        return {each.key: each.value for each in self.call(pb.RangeRequest(key=b"shop/", range_end=b"shop0")).kvs}

    def test_key(self) -> None:
        """A key is found, follows the store, is edited, and gets back its value from before a compaction."""
        self.call(pb.CompactionRequest(revision=4, physical=True))
        page = self.open_console()
        self.row("shop/").click()
        self.row("mode").click()
        expect(page.locator(".value")).to_have_text("good")
        self.put("shop/mode", "bad")
        expect(page.locator(".value")).to_have_text("bad")
        self.press("Edit")
        page.get_by_label("New value").fill("worse")
        self.press("Save")
        expect(page.locator(".value")).to_have_text("worse")
        page.get_by_role("tab", name="History").click()
        expect(page.locator(".revisions .preview")).to_have_text(["worse", "bad", "good"])
        page.get_by_label("Compare revision").select_option("3")
        expect(page.locator(".compared .changed")).to_have_text("goodworse")
        page.get_by_role("button", name="Restore").last.click()
        self.confirm("Restore")
        expect(page.locator(".revisions .preview")).to_have_text(["good", "worse", "bad", "good"])

    def test_revert_command(self) -> None:
        """``revert`` accepts the oldest revision that ``history`` lists for the key, but not for the folder."""
        self.call(pb.CompactionRequest(revision=4, physical=True))
        self.put("shop/mode", "bad")
        to = f"--to={self.tkv_json('history', 'shop/mode')[0]['revision']}"
        self.assertIn("compacted", self.refusal("revert", "--prefix", "shop/", to, "--yes"))
        self.tkv("revert", "shop/mode", to, "--yes")
        self.assertEqual(self.stored(), {b"shop/mode": b"good", b"shop/port": b"80"})

    def test_bulk_change(self) -> None:
        """A folder with more keys than fit into a transaction is deleted, and that is undone."""
        self.call(*(pb.PutRequest(key=b"shop/items/%d" % number, value=b"1") for number in range(130)))
        before = self.stored()
        page = self.open_console(view="keys/shop/")
        expect(page.locator(".folder-heading")).to_contain_text("132 keys")
        self.choose("Delete")
        self.confirm("Delete 132 keys", prefix="shop/")
        expect(self.dialog()).to_have_count(0)
        self.assertEqual(self.stored(), {})
        self.press("Undo")
        expect(page.get_by_role("button", name="Redo")).to_be_visible()
        self.assertEqual(self.stored(), before)

    def test_cluster(self) -> None:
        """The Cluster tab shows the member as the leader of a healthy cluster."""
        page = self.open_console(view="cluster")
        expect(page.locator(".summary")).to_contain_text("healthy")
        expect(self.card(self.server.name)).to_contain_text("leader")
