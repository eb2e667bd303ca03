"""The console that a member serves with --enable-ui."""

from playwright.sync_api import Route, expect

from tests.console.browser import BrowserCase
from tests.support.servers.cases.console import CHEAP_PASSWORDS, MemberConsoleCase
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission


class LoginTests(MemberConsoleCase, BrowserCase):
    def test_login(self) -> None:
        """A browser without a certificate signs in with a password, and sees only what its user may read."""
        self.enable_authentication()
        page = self.open_page(f"{self.server.endpoint}/ui/")
        self.sign_in("alice", "wrong")
        expect(page.get_by_role("alert")).to_contain_text("password is wrong")
        self.sign_in("alice")
        page.get_by_role("treeitem", name="config/").click()
        page.get_by_role("treeitem", name="web").click()
        expect(page.locator(".value")).to_have_text("8080")
        self.act_as("root")
        self.put("config/web", "9090")
        expect(page.locator(".value")).to_have_text("9090")
        page.get_by_role("searchbox").fill("secret/")
        expect(page.get_by_role("tree")).to_contain_text("permission to read the prefix 'secret/'")
        page.get_by_role("searchbox").fill("con")
        expect(page.get_by_role("treeitem", name="config/")).to_be_visible()
        self.press("Sign out alice")
        expect(page.get_by_label("Password")).to_be_visible()
        self.assertEqual(page.get_by_role("tree").count(), 0)

    def test_other_user(self) -> None:
        """If another user signs in after a session has ended, the page does not go on with the data of the first."""
        self.enable_authentication()
        page = self.open_page(f"{self.server.endpoint}/ui/")
        self.sign_in("root")
        expect(page.get_by_role("treeitem")).to_have_count(2)
        page.reload()
        expect(page.get_by_role("treeitem")).to_have_count(2)
        self.server.restart()
        self.sign_in("alice")
        expect(page.get_by_role("button", name="Sign out alice")).to_be_visible()

    def test_pending_change(self) -> None:
        """A change that waits for a session is not sent for another user, who signs in on this tab or on another."""
        self.enable_authentication()
        page = self.open_page(f"{self.server.endpoint}/ui/#/users")
        self.sign_in("alice")
        expect(page.get_by_role("button", name="Sign out alice")).to_be_visible()
        tab = self.open_tab(page.url)
        tab.get_by_role("button", name="Sign out alice").click()
        self.sign_in("root", page=tab)
        expect(tab.get_by_role("button", name="Sign out root")).to_be_visible()
        page.evaluate("void import('./server/api.js').then(({call}) => call('kv/put', {key: btoa('planted')}))")
        held = []  # The old page keeps running until the browser has loaded the new one.

        def hold(route: Route) -> None:
            held.append(route)

        page.route("**/ui/", hold)
        with page.expect_request("**/ui/"):
            self.sign_in("root")
        tab.get_by_role("link", name="Keys").click()
        expect(tab.get_by_role("treeitem", name="secret/")).to_be_visible()
        held[0].continue_()
        expect(page.get_by_role("button", name="Sign out root")).to_be_visible()
        self.act_as("root")
        self.assertEqual(self.call(pb.RangeRequest(key=b"planted")).count, 0)

    def test_sign_out_without_network(self) -> None:
        """The page says that the session goes on, and can try again."""
        self.enable_authentication()
        page = self.open_page(f"{self.server.endpoint}/ui/")
        self.sign_in("alice")
        page.route("**/logout", lambda route: route.abort(), times=1)
        self.press("Sign out alice")
        expect(page.get_by_role("dialog", name="You are still signed in")).to_be_visible()
        self.confirm("Sign out")
        expect(page.get_by_label("Password")).to_be_visible()

    def test_without_users(self) -> None:
        """Without authentication, a browser needs a certificate."""
        page = self.open_page(f"{self.server.endpoint}/ui/")
        expect(page.get_by_text("Authentication is disabled")).to_be_visible()
        self.enable_authentication()
        self.press("Try again")
        self.sign_in("alice")
        expect(page.get_by_role("treeitem", name="config/")).to_be_visible()

    def test_session_ends(self) -> None:
        """After a restart of the member, or with a new password, the user signs in again and goes on typing."""
        self.enable_authentication()
        page = self.open_page(f"{self.server.endpoint}/ui/#/users")
        self.sign_in("alice")
        question = page.get_by_label("Key", exact=True)
        question.fill("config/web")
        check = page.locator(".question button")  # a login may cover it already
        self.server.restart()
        check.dispatch_event("click")
        self.sign_in("alice")
        expect(page.get_by_text("Yes, alice can read")).to_be_visible()
        self.use(self.server)
        self.act_as("root")
        self.call(pb.AuthUserChangePasswordRequest(name="alice", password="new"))
        check.dispatch_event("click")
        self.sign_in("alice", "new")
        expect(page.get_by_role("dialog")).to_have_count(0)
        expect(question).to_have_value("config/web")
        self.call(pb.AuthUserDeleteRequest(name="alice"))
        check.dispatch_event("click")
        self.sign_in("alice", "new")
        expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("password is wrong")


class RestrictedUserTests(MemberConsoleCase, BrowserCase):
    def test_no_false_refusals(self) -> None:
        """A user who only looks at the views, and leaves them open, causes no refusal in the audit log."""
        self.enable_authentication()
        page = self.open_page(f"{self.server.endpoint}/ui/#/users")
        self.sign_in("alice")
        expect(
            page.get_by_role("region", name="Roles", exact=True).get_by_role("heading", name="alice")
        ).to_be_visible()
        page.get_by_role("link", name="Cluster").click()
        expect(page.get_by_text("Only users with the role root")).to_be_visible()
        expect(page.locator(".findings")).to_contain_text("only one member")
        page.get_by_role("link", name="Changes").click()
        expect(page.locator(".log")).to_contain_text("config/web")
        page.get_by_role("link", name="Keys").click()
        expect(page.get_by_role("treeitem", name="config/")).to_be_visible()
        for _ in range(2):  # the page is idle for 5 s between two of these requests
            page.wait_for_event("response", lambda response: response.url.endswith("/auth/role/get"))
        entries = self.audited(self.audit)
        self.assertEqual([each for each in entries if each["user"] == "alice" and each["result"] != "OK"], [])

    def test_order_of_changes(self) -> None:
        """The changes of several prefixes are listed in the order in which they were made."""
        keys = [f"{prefix}/{number}" for number in range(6) for prefix in ("config", "other")]
        for key in keys[:10]:
            self.put(key)
        self.add_users(
            alice=[Permission(key=b"config/", range_end=b"config0"), Permission(key=b"other/", range_end=b"other0")]
        )
        self.act_as("root")
        page = self.open_page(f"{self.server.endpoint}/ui/#/changes")
        self.sign_in("alice")
        expect(page.locator(".log a")).to_have_text([*reversed(keys[:10]), "config/web"])
        for key in keys[10:]:
            self.put(key)
        expect(page.locator(".log a")).to_have_text([*reversed(keys), "config/web"])


class ClusterTests(BrowserCase):
    def test_other_members(self) -> None:
        """A member shows the others, too, and defragments them."""
        cluster = self.cluster_of(TwistedkvProcess, TwistedkvProcess, options=["--enable-ui", CHEAP_PASSWORDS])
        cluster.start()
        self.use(cluster.members[0])
        self.add_users()
        page = self.open_page(f"{cluster.members[0].endpoint}/ui/#/cluster")
        self.sign_in("root")
        expect(page.get_by_text("2 of 2 voting members are up")).to_be_visible()
        expect(page.locator(".members").get_by_text("valid until")).to_have_count(2)
        self.press("Defragment…")
        self.confirm("Defragment")
        expect(page.get_by_text("Defragmented 2 members")).to_be_visible()
