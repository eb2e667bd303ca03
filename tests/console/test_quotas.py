"""The view of quotas, and writes that a quota refuses."""

from playwright.sync_api import Locator, expect

from tests.console.browser import NARROW, BrowserCase
from tests.console.folders import MARKUP
from tests.support.clients.quotas import list_quotas, set_quota
from tests.support.servers.cases.console import PASSWORD
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.quotas_pb2 import Quota


class QuotaTests(BrowserCase):
    def subject(self, name: str) -> Locator:
        """The row of a prefix or a user."""
        return self.page.get_by_role("listitem").filter(has=self.page.get_by_role("heading", name=name, exact=True))

    def test_prefixes(self) -> None:
        """Prefixes are marked from 80 % on, and then come first. Their names stay text, and fit a narrow screen."""
        self.start_server()
        page = self.open_console("--read-only", view="quotas", size=NARROW)
        expect(page.get_by_role("region", name="Prefixes")).to_contain_text("tkv quota set")
        odd = MARKUP + "x" * 100
        set_quota(self.kv, prefix=b"a/", keys=0)
        set_quota(self.kv, prefix=b"b/", keys=5, size_bytes=1000)
        set_quota(self.kv, prefix=b"c/", keys=1, warn=True)
        set_quota(self.kv, prefix=odd.encode() + b"\xff", keys=1)
        self.put_all({"b/1": "", "b/2": "", "b/3": "", "c/1": "", "c/2": ""})
        self.kv.call(pb.PutRequest(key=b"a/1"))
        self.return_to(page)
        names = page.get_by_role("heading", level=3)
        expect(names).to_have_text(["c/", odd + r"\xff", "a/", "b/"])
        expect(self.subject("c/").locator(".badge")).to_contain_text(["over", "warn only"])
        expect(self.subject("c/")).to_contain_text("200 %")
        expect(self.subject("a/")).to_contain_text("1 request rejected")
        expect(self.subject("b/").get_by_role("meter", name="Keys")).to_have_attribute("aria-valuenow", "60")
        expect(self.subject("b/").locator(".warning")).to_have_count(0)
        self.put("b/4")
        self.return_to(page)
        expect(self.subject("b/").locator(".measure.warning")).to_contain_text("4 of 5")
        expect(names.nth(1)).to_have_text("b/")
        for box in (page.get_by_role("main"), page.get_by_role("navigation")):
            self.assertTrue(box.evaluate("box => box.scrollWidth <= box.clientWidth"))
        page.get_by_role("searchbox").fill("B/")
        expect(names).to_have_text(["b/"])
        names.get_by_role("link").click()
        expect(page.get_by_role("rowheader")).to_have_count(4)

    def test_users(self) -> None:
        """Root sees all users, and another user only its own limits and prefixes."""
        self.start_server()
        set_quota(self.kv, every_user=True, leases=2)
        for prefix in (b"shop/", b"bank/"):
            set_quota(self.kv, prefix=prefix, keys=5)
        page = self.open_console(view="quotas")
        expect(page.get_by_role("note")).to_contain_text("authentication")
        self.add_users(shop=[Permission(key=b"shop/", range_end=b"shop0")], bank=[])
        for user in ("bank", "shop", "shop"):
            self.act_as(user)
            self.call(pb.LeaseGrantRequest(TTL=1000))
        self.open_console("--user", f"root:{PASSWORD}", view="quotas")
        expect(self.subject("shop").locator(".measure.danger")).to_contain_text("2 of 2")
        expect(self.subject("bank")).to_contain_text("1 of 2")
        expect(page.get_by_role("note")).to_have_count(0)
        self.open_console("--user", f"shop:{PASSWORD}", view="quotas")
        expect(page.get_by_role("heading", level=3)).to_have_text(["shop/", "shop"])
        expect(page.get_by_role("main").get_by_role("button")).to_have_count(0)

    def stored(self) -> list[Quota]:
        """The quotas of the cluster, once the dialog has closed."""
        expect(self.page.get_by_role("dialog")).to_have_count(0)
        return [each.quota for each in list_quotas(self.kv).message.quotas]

    def test_change_prefix(self) -> None:
        """A quota is created, edited and removed. Invalid input changes nothing, and unedited limits stay exact."""
        self.start_server()
        page = self.open_console(view="quotas")
        self.press("New quota")
        for name, keys, shown in (("a", "10k", '"a/"'), ("a/", "many", '"many"')):
            self.confirm("Create", name=name, keys=keys)
            expect(self.dialog().get_by_role("alert")).to_contain_text(shown)
        self.confirm("Create", size_bytes="1,234,567", keys="10k")
        self.assertEqual(self.stored(), [Quota(prefix=b"a/", size_bytes=1_234_567, keys=10_000, warn=False)])
        self.press("Edit the quota of a/")
        self.dialog().get_by_role("checkbox").check()
        self.confirm("Save", keys="")
        self.assertEqual(self.stored(), [Quota(prefix=b"a/", size_bytes=1_234_567, warn=True)])
        self.press("Remove the quota of a/")
        self.confirm("Remove")
        self.assertEqual(self.stored(), [])
        self.open_console("--read-only", view="quotas")
        expect(page.get_by_text("No prefix has a quota")).to_be_visible()
        expect(page.get_by_role("main").get_by_role("button")).to_have_count(0)
        change = {"kind": "every_user", "name": "", "limits": {"leases": "1"}}
        send = "async change => (await import('./server/api.js')).ask('set-quota', change).catch(error => error.code)"
        self.assertEqual((page.evaluate(send, change), self.stored()), (7, []))

    def test_change_users(self) -> None:
        """Editing a user's limits does not copy the default into them."""
        self.start_server()
        self.add_users(shop=[])
        self.act_as("root")
        self.open_console("--user", f"root:{PASSWORD}", view="quotas")
        for kind, fields in (("every_user", {"leases": "5"}), ("user", {"name": "shop", "writes": "500/s"})):
            self.press("New quota")
            self.dialog().get_by_label("Applies to").select_option(kind)
            self.confirm("Create", **fields)
        self.press("Edit the quota of shop")
        self.confirm("Save", reads="7")
        self.press("Remove the quota of every user")
        self.confirm("Remove")
        self.assertEqual(self.stored(), [Quota(user="shop", writes=500, reads=7, warn=False)])

    def test_member_that_is_down(self) -> None:
        """The page names a member whose use it lacks."""
        cluster = self.cluster_of(*[TwistedkvProcess] * 3)
        cluster.start()
        self.use(cluster.leader())
        set_quota(self.kv, prefix=b"a/", keys=5)
        stopped = next(each for each in cluster.members if each is not self.server)
        stopped.kill9()
        page = self.open_console(view="quotas")
        expect(self.subject("a/")).to_contain_text("0 of 5")
        expect(page.get_by_role("note").filter(has_text="not included")).to_contain_text(stopped.name)

    def test_refused_writes(self) -> None:
        """The editor and the dialog of a plan show the limit, and keep what was typed."""
        self.start_server()
        self.put_all({"a/port": "80", "b/1": "x" * 50})
        set_quota(self.kv, prefix=b"a/", size_bytes=37)
        page = self.open_console(view="keys/a/port")
        self.press("Edit")
        field = page.get_by_label("New value")
        expect(field).to_have_text("80")
        field.fill("8" * 50)
        self.press("Save")
        expect(page.get_by_role("alert")).to_contain_text("37 B")
        expect(field).to_have_text("8" * 50)
        self.press("Cancel")
        page.evaluate("location.hash = '#/keys/b/'")
        expect(page.get_by_label("Value of b/1")).to_be_visible()
        self.choose("Copy to")
        self.confirm("Copy 1 key", name="a/")
        expect(self.dialog().get_by_role("alert")).to_contain_text("37 B")
        self.assertEqual(self.call(pb.RangeRequest(key=b"a/1")).count, 0)
