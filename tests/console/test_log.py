"""The view of changes is complete, or says where it is not."""

from playwright.sync_api import expect

from tests.console.browser import BrowserCase, SharedServerCase
from tests.support.servers.cases.console import MemberConsoleCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb


def transaction(keys):
    return pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=key.encode())) for key in keys])


def transactions(prefix, count, size=100):
    keys = [f"{prefix}{number:04}" for number in range(count)]
    return [transaction(keys[at : at + size]) for at in range(0, count, size)]


def newest_first(prefix, count):
    return [f"{prefix}{number:04}" for number in reversed(range(count))]


class ChangeLogTests(SharedServerCase):
    def watch(self):
        """Open the log of /a/, and return its names when it is live."""
        page = self.open_page(f"{self.address}#/changes//a/")
        self.put("/a/first")
        names = page.locator(".log .name a")
        expect(names).to_have_text(["/a/first"])
        return names

    def test_other_keys(self):
        """Changes of other keys do not displace or hide those that are watched."""
        names = self.watch()
        self.call(*transactions("/b/", 520), transaction(["/a/last", *newest_first("/c/", 110)]))
        expect(names).to_have_text(["/a/last", "/a/first"])

    def test_more_than_are_kept(self):
        """The lines that were dropped can be loaded again."""
        names = self.watch()
        self.call(*transactions("/a/", 600, size=120))
        expect(names).to_have_text(newest_first("/a/", 600)[:500])
        self.press("Load from the history")
        expect(names).to_have_text([*newest_first("/a/", 600), "/a/first"])

    def test_gap_in_a_transaction(self):
        """A change of more keys than a batch has can be loaded whole."""
        self.call(*transactions("/a/", 700))
        page = self.open_page(f"{self.address}#/changes//a/")
        expect(page.get_by_role("listitem")).to_have_count(100)
        self.press("Clear")
        self.call(pb.DeleteRangeRequest(key=b"/a/", range_end=b"/a0"))
        expect(page.locator(".gap")).to_contain_text("200")
        self.press("Load from the history")
        expect(page.locator(".deleted .name a")).to_have_text(newest_first("/a/", 700))
        expect(page.locator(".gap")).to_have_count(0)

    def test_pause(self):
        """Changes during a pause appear after it. If they were compacted, the place is marked."""
        names = self.watch()
        for count, is_compacted in ((5, False), (3, True)):
            with self.page.expect_event("requestfailed", lambda request: request.url.endswith("/changes")):
                self.press("Pause")
            revision = self.call(*transactions("/a/", count, size=1)).header.revision
            if is_compacted:
                self.call(pb.CompactionRequest(revision=revision))
            self.press("Resume")
            expect(self.page.locator(".gap")).to_have_count(1 + is_compacted)
            expect(names).to_have_text([*newest_first("/a/", 5), "/a/first"])
        expect(self.page.locator(".gap").first).to_contain_text("compacted")

    def test_hidden_tab(self):
        """A hidden tab gives up its connection, and catches up when it is shown again."""
        names = self.watch()
        hide = "value => Object.defineProperty(document, 'hidden', {value, configurable: true}) && null"
        with self.page.expect_event("requestfailed", lambda request: request.url.endswith("/changes")):
            self.page.evaluate(hide, True)
            self.return_to(self.page)
        self.put("/a/meanwhile")
        self.page.evaluate(hide, False)
        self.return_to(self.page)
        expect(names).to_have_text(["/a/meanwhile", "/a/first"])

    def test_address(self):
        """The prefix is in the address, so Back returns to it. Any character may be in it."""
        self.open_with({"100%/配置": "配置" * 100, "other": ""})
        self.page.goto(f"{self.address.partition('?')[0]}#/changes/100%")
        field, entries = self.page.get_by_role("searchbox"), self.page.get_by_role("listitem")
        expect(entries).to_contain_text(["100%/配置 配置配置"])
        field.fill("oth")
        expect(entries).to_contain_text(["other"])
        entries.get_by_role("link").click()
        expect(self.page.get_by_role("tab", name="History")).to_be_visible()
        self.page.go_back()
        expect(field).to_have_value("oth")
        expect(entries).to_contain_text(["other"])
        self.page.get_by_role("link", name="Changes").click()
        expect(field).to_have_value("")
        expect(entries).to_have_count(2)


class SignedOutLogTests(MemberConsoleCase, BrowserCase):
    def test_restart(self):
        """The changes that were made until the user has signed in again are listed."""
        self.enable_authentication()
        page = self.open_page(f"{self.server.endpoint}/ui/#/changes/config/")
        self.sign_in("root")
        names = page.locator(".log .name a")
        expect(names).to_have_text(["config/web"])
        self.server.restart()
        self.use(self.server)
        self.act_as("root")
        self.call(*transactions("config/", 20, size=1), *transactions("other/", 1001, size=1))
        self.sign_in("root")
        expect(names).to_have_text([*newest_first("config/", 20), "config/web"])
        expect(page.locator(".gap")).to_have_count(0)

    def test_other_permissions(self):
        """The list and the tree follow the permissions of the user."""
        self.enable_authentication()
        page = self.open_page(f"{self.server.endpoint}/ui/#/changes")
        self.sign_in("alice")
        names = page.locator(".log .name a")
        expect(names).to_have_text(["config/web"])
        self.act_as("root")
        self.call(pb.AuthRoleGrantPermissionRequest(name="alice", perm={"key": b"new/", "range_end": b"new0"}))
        self.call(*transactions("new/", 1), *transactions("config/", 1))
        expect(names).to_have_text(["config/0000", "new/0000", "config/web"])
        page.get_by_role("link", name="Keys", exact=True).click()
        expect(page.get_by_role("treeitem")).to_have_count(2)
        self.call(pb.AuthRoleRevokePermissionRequest(role="alice", key=b"config/", range_end=b"config0"))
        expect(page.get_by_role("treeitem")).to_have_count(1)
        expect(page.get_by_role("alert")).to_have_count(0)


class FailoverLogTests(BrowserCase):
    def test_each_member_fails(self):
        """No change is missing or repeated while three members fail in turn, and with them the leader."""
        cluster = self.cluster_of(*[TwistedkvProcess] * 3)
        cluster.start()
        self.use(cluster.members[0])
        page = self.open_console("--endpoints", ",".join(each.endpoint for each in cluster.members), view="changes")
        names, written = page.locator(".log .name a"), []
        for at, member in enumerate(cluster.members):
            member.kill9()
            self.use(cluster.members[at - 1])
            for key in newest_first(f"{at}/", 5):
                # A write that is repeated after a timeout must not change the key twice.
                create = transaction([key])
                create.compare.add(key=key.encode(), target=pb.Compare.VERSION, version=0)
                until("the key is written", lambda create=create: self.kv.call(create).code == 0)
                written.insert(0, key)
            expect(names).to_have_text(written)
            member.start()
        expect(page.locator(".gap, .repeats")).to_have_count(0)
