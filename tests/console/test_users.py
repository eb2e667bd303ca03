"""Users, roles and permissions in the console."""

from playwright.sync_api import Locator, Page, expect

from tests.console.browser import BrowserCase
from tests.support.servers.cases.console import PASSWORD
from tests.support.servers.launchers.command import CommandProcess
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission, UserAddOptions
from twistedkv.pb.keys import FROM_KEY

READ, WRITE, READWRITE = Permission.READ, Permission.WRITE, Permission.READWRITE
_URLS = ("--listen-client-urls=https://127.0.0.1:@C", "--listen-peer-urls=https://127.0.0.1:@P")


class UsersCase(BrowserCase):
    def open_view(self, *options: str) -> Page:
        return self.open_console(*options, view="users")

    def fill_passwords(self, dialog: Locator, password: str) -> None:
        dialog.get_by_label("Password", exact=True).fill(password)
        dialog.get_by_label("Confirm password").fill(password)

    def entry(self, page: Page, section: str, name: str) -> Locator:
        """The user or role with this name."""
        region = page.get_by_role("region", name=section, exact=True)
        return region.locator(".entry").filter(has=page.get_by_role("heading", name=name))


class ManagementTests(UsersCase):
    def test_create(self) -> None:
        """A user gets a role with permissions, and loses both again. Names may contain any characters."""
        user, role = 'Zoë "Z" O\'Neil', "read & <b>write</b>"
        self.start_server()
        page = self.open_view()
        dialog = page.get_by_role("dialog")
        self.press("New role")
        dialog.get_by_label("Name", exact=True).fill(role)
        dialog.get_by_role("button", name="Create").click()
        reader = self.entry(page, "Roles", role)
        reader.get_by_role("button", name="Add permission").click()
        dialog.get_by_label("Prefix").fill("config/")
        dialog.get_by_role("button", name="Grant").click()
        expect(reader).to_contain_text("Read all keys that start with config/")
        reader.get_by_role("button", name="Add permission").click()
        dialog.get_by_label("Scope").select_option("a range of keys")
        dialog.get_by_label("First key").fill("m")
        dialog.get_by_label("End of the range").fill("a")
        dialog.get_by_role("button", name="Grant").click()
        expect(dialog.get_by_role("alert")).to_have_text("The range ends before its first key.")
        dialog.get_by_label("End of the range").fill("ü")
        dialog.get_by_role("button", name="Grant").click()
        expect(reader).to_contain_text("Read all keys from m up to, but not including, ü")
        prefix = Permission(permType=READ, key=b"config/", range_end=b"config0")
        letters = Permission(permType=READ, key=b"m", range_end="ü".encode())
        self.assertEqual(list(self.call(pb.AuthRoleGetRequest(role=role)).perm), [prefix, letters])

        self.press("New user")
        dialog.get_by_label("Name", exact=True).fill(user)
        dialog.get_by_label("Logs in with").select_option("a password")
        dialog.get_by_label("Password", exact=True).fill(PASSWORD)
        dialog.get_by_label("Confirm password").fill("another")
        dialog.get_by_role("button", name="Create").click()
        expect(dialog.get_by_role("alert")).to_have_text("The passwords do not match.")
        dialog.get_by_label("Confirm password").fill(PASSWORD)
        dialog.get_by_role("button", name="Create").click()
        zoe = self.entry(page, "Users", user)
        zoe.get_by_role("button", name="Grant role").click()
        dialog.get_by_label("Role").select_option(role)
        dialog.get_by_role("button", name="Grant").click()
        expect(zoe.get_by_role("listitem")).to_contain_text(role)
        self.assertEqual(list(self.call(pb.AuthUserGetRequest(name=user)).roles), [role])

        zoe.get_by_role("button", name=f"Revoke the role {role}").click()
        dialog.get_by_role("button", name="Revoke").click()
        expect(zoe).to_contain_text("No roles")
        for left in (1, 0):
            reader.get_by_role("button", name="Revoke this permission").first.click()
            dialog.get_by_role("button", name="Revoke").click()
            expect(reader.get_by_role("listitem")).to_have_count(left)
        expect(reader).to_contain_text("No permissions")
        zoe.get_by_role("button", name="Delete").click()
        dialog.get_by_role("button", name="Delete").click()
        expect(page.get_by_text("There are no users.")).to_be_visible()
        expect(page.get_by_role("region", name="Users", exact=True)).to_be_focused()

    def test_invite_team(self) -> None:
        """A new user gets a role for its prefixes and services, and the invitation that the page shows works."""
        member = CommandProcess(self.directory / "member", ["--data-dir=@D", *_URLS], {})
        member.ready_text = "ready to serve client requests"
        self.addCleanup(member.kill9)
        member.start()
        self.server = None
        pki = member.directory / "data" / "pki"
        files = (f"--cacert={pki}/ca.crt", f"--cert={pki}/client.crt", f"--key={pki}/client.key")
        connection = (f"--endpoints=https://{member.address}", *files)
        self.tkv("user", "add", f"root:{PASSWORD}", *connection)
        self.tkv("auth", "enable", *connection)
        page = self.open_view(*connection, f"--user=root:{PASSWORD}")
        dialog = page.get_by_role("dialog")
        self.press("New user")
        dialog.get_by_label("Name", exact=True).fill("shop")
        dialog.get_by_label("Key prefixes").fill("services/")
        dialog.get_by_label("Services to register").fill("shop")
        dialog.get_by_role("button", name="Create").click()
        expect(dialog.get_by_role("alert")).to_contain_text("services/")
        dialog.get_by_label("Key prefixes").fill("teams/shop, cart/")
        dialog.get_by_role("button", name="Create").click()
        expect(dialog).to_contain_text("service-status/shop/")
        self.assertIn("shop", self.tkv(*dialog.get_by_text("tkv login").inner_text().split()[1:]))
        dialog.get_by_role("button", name="Close").click()
        for prefix in ("teams/shop/", "cart/", "services/shop/"):
            expect(self.entry(page, "Roles", "shop")).to_contain_text(prefix)
        shop = self.entry(page, "Users", "shop")
        expect(shop).to_contain_text("No password")
        expect(shop.get_by_role("button", name="Password")).to_have_count(0)
        shop.get_by_role("button", name="Delete").click()
        dialog.get_by_role("button", name="Delete").click()
        expect(self.entry(page, "Roles", "shop")).to_have_count(0)

    def test_no_surprises(self) -> None:
        """Names lose the spaces around them, no role is granted unless it is chosen, and the list shows who has no
        password."""
        self.start_server()
        self.call(pb.AuthRoleAddRequest(name="root"), pb.AuthUserAddRequest(name="ann", password=PASSWORD))
        page = self.open_view()
        self.press("New role")
        self.confirm("Create", name=" writer ")
        self.press("New user")
        self.dialog().get_by_label("Logs in with").select_option("certificate")
        self.confirm("Create", name=" bob ")
        bob = self.entry(page, "Users", "bob")
        expect(bob).to_contain_text("No password")
        expect(self.entry(page, "Users", "ann")).to_contain_text("No roles")
        expect(self.entry(page, "Users", "ann")).not_to_contain_text("No password")
        self.assertEqual(self.call(pb.AuthUserListRequest()).users, ["ann", "bob"])
        self.assertFalse(self.call(pb.AuthUserGetRequest(name="bob")).HasField("options"))  # as in etcd
        bob.get_by_role("button", name="Grant role").click()
        self.confirm("Grant")
        self.dialog().get_by_label("Role").select_option("writer")
        self.confirm("Grant")
        expect(bob.get_by_role("listitem")).to_contain_text("writer")
        self.assertEqual(self.call(pb.AuthUserGetRequest(name="bob")).roles, ["writer"])

    def test_without_quorum(self) -> None:
        """Each view shows something at once, and then says why it cannot read the cluster."""
        cluster = self.cluster_of(TwistedkvProcess, TwistedkvProcess)
        cluster.start()
        self.server = cluster.members[0]
        page = self.open_console("--command-timeout=2s", view="cluster")
        cluster.members[1].kill9()
        expect(page.locator(".summary")).to_contain_text("No quorum")
        for view in ("users", "quotas", "coordination", "services"):
            page.evaluate("view => { location.hash = `#/${view}` }", view)
            self.assertTrue(page.locator(f".{view}").inner_text())
            expect(page.locator(f".{view}").get_by_role("alert")).to_contain_text("quorum")

    def test_read_over_readwrite(self) -> None:
        """The writing is taken away, also if another permission starts at the same key."""
        self.start_server()
        key, prefix = Permission(key=b"a"), Permission(permType=READWRITE, key=b"a", range_end=b"b")
        self.call(pb.AuthRoleAddRequest(name="ci"))
        self.call(*(pb.AuthRoleGrantPermissionRequest(name="ci", perm=perm) for perm in (key, prefix)))
        page = self.open_view()
        dialog = page.get_by_role("dialog")
        self.entry(page, "Roles", "ci").get_by_role("button", name="Add permission").click()
        dialog.get_by_label("Prefix").fill("a")
        dialog.get_by_role("button", name="Grant").click()
        expect(dialog).to_have_count(0)
        self.assertEqual([perm.permType for perm in self.call(pb.AuthRoleGetRequest(role="ci")).perm], [READ, READ])

    def test_enable_without_a_user(self) -> None:
        """A console that has no user reports that, and no outage."""
        self.start_server(plaintext=True)
        page = self.open_view()
        dialog = page.get_by_role("dialog")
        self.press("Enable")
        self.fill_passwords(dialog, PASSWORD)
        dialog.get_by_role("button", name="Enable").click()
        expect(page.locator(".health")).to_have_text("not signed in")

    def test_enable(self) -> None:
        """Turning authentication on creates what it needs, and keeps it from being deleted."""
        self.start_server("--enable-v2=true", plaintext=True)
        page = self.open_view("--user", f"root:{PASSWORD}")
        dialog = page.get_by_role("dialog")
        self.press("Enable")
        self.fill_passwords(dialog, PASSWORD)
        expect(dialog).to_contain_text("--enable-v2=false")
        dialog.get_by_role("button", name="Enable").click()
        expect(page.get_by_role("heading", name="Authentication is enabled")).to_be_visible()
        self.assertNotEqual(self.kv.call(pb.RangeRequest(key=b"a")).code, 0)
        root = self.entry(page, "Users", "root (you)")
        expect(root).to_contain_text("Cannot be deleted while authentication is enabled.")
        expect(root.get_by_role("button")).to_have_text(["Password"])
        expect(self.entry(page, "Roles", "root").get_by_role("button")).to_have_count(0)

        self.press("Disable")
        dialog.get_by_role("button", name="Disable").click()
        expect(page.get_by_role("heading", name="Authentication is disabled")).to_be_visible()
        root = self.entry(page, "Users", "root")
        root.get_by_role("button", name="Delete").click()
        dialog.get_by_role("button", name="Delete").click()
        expect(root).to_have_count(0)
        self.press("Enable")
        self.fill_passwords(dialog, PASSWORD)
        dialog.get_by_role("button", name="Enable").click()
        expect(page.get_by_role("heading", name="Authentication is enabled")).to_be_visible()

        root.get_by_role("button", name="Password").click()
        expect(dialog).to_contain_text("start the console again with the new password")
        self.fill_passwords(dialog, "another")
        dialog.get_by_role("button", name="Change").click()
        expect(page.get_by_role("alert")).to_contain_text("start the console again with the right password")

    def test_changes_of_others(self) -> None:
        """The page shows what somebody else has changed, also to a user who only sees the own roles."""
        self.start_server(plaintext=True)
        page = self.open_view()
        expect(page.get_by_text("There are no users.")).to_be_visible()
        self.call(pb.AuthUserAddRequest(name="bob", password=PASSWORD), pb.AuthRoleAddRequest(name="reader"))
        self.return_to(page)
        expect(self.entry(page, "Users", "bob")).to_contain_text("No roles")
        permission = Permission(key=b"a")
        self.call(
            pb.AuthUserGrantRoleRequest(user="bob", role="reader"),
            pb.AuthRoleGrantPermissionRequest(name="reader", perm=permission),
        )
        self.return_to(page)
        expect(self.entry(page, "Users", "bob").get_by_role("listitem")).to_contain_text("reader")
        expect(self.entry(page, "Roles", "reader")).to_contain_text("Read the key a")

        self.add_users(alice=[permission])
        page = self.open_view("--user", f"alice:{PASSWORD}")
        role = self.entry(page, "Roles", "alice")
        expect(role).to_contain_text("Read the key a")
        self.act_as("root")
        self.call(pb.AuthRoleRevokePermissionRequest(role="alice", key=permission.key))
        self.return_to(page)
        expect(role).to_contain_text("No permissions")


class AccessTests(UsersCase):
    def test_own_user(self) -> None:
        """Who lacks the root role sees only their own user and roles. Without a user, the page says what to do."""
        self.start_server(plaintext=True)
        without_user = self.start_console()
        self.add_users(alice=[Permission(key=b"a")], bob=[])
        page = self.open_view("--user", f"alice:{PASSWORD}")
        expect(page.get_by_text("You are alice.")).to_be_visible()
        expect(self.entry(page, "Roles", "alice")).to_contain_text("Read the key a")
        expect(page.locator(".entry")).to_have_count(2)
        page.get_by_label("Key", exact=True).fill("a")
        self.press("Check")
        expect(page.get_by_text("Yes, alice can read the key a.")).to_be_visible()
        expect(page.get_by_text("No, alice cannot write the key a.")).to_be_visible()
        page.get_by_label("All keys with this prefix").check()
        self.press("Check")
        expect(page.get_by_text("No, alice cannot read all keys that start with a.")).to_be_visible()
        self.open_page(f"{without_user}#/users")
        expect(page.get_by_text("tkv ui --user root")).to_be_visible()
        page.get_by_role("link", name="Keys").click()
        expect(page.get_by_role("alert")).to_contain_text("start the console again with --user NAME")
        self.assertIn("add --user NAME", self.refusal("ui", "--no-open"))

    def test_answer_follows_changes(self) -> None:
        """The answer of a check changes when the role is revoked, and goes when the user is deleted."""
        self.start_server(plaintext=True)
        self.add_users(alice=[Permission(key=b"a")])
        page = self.open_view("--user", f"root:{PASSWORD}")
        page.get_by_label("User", exact=True).fill("alice")
        page.get_by_label("Key", exact=True).fill("a")
        self.press("Check")
        verdicts = page.locator(".answer dt")
        expect(verdicts).to_have_class(["allowed", "refused"])
        self.press("Revoke the role alice")
        self.confirm("Revoke")
        expect(verdicts).to_have_class(["refused", "refused"])
        self.act_as("root")
        self.call(pb.AuthUserDeleteRequest(name="alice"))
        self.return_to(page)
        expect(verdicts).to_have_count(0)

    def test_readable_keys(self) -> None:
        """The tree has all keys that a user may read, also those of a range that is not a prefix."""
        self.start_server(plaintext=True)
        self.put_all(dict.fromkeys(("a", "b1", "c/1", "c/2", "d", "da", "x4", "x5", "z/1"), "1"))
        self.add_users(alice=[Permission(key=b"b", range_end=b"da"), Permission(key=b"x5", range_end=FROM_KEY)])
        page = self.open_page(self.start_console("--user", f"alice:{PASSWORD}"))
        names = page.get_by_role("treeitem").locator(".name")
        expect(names).to_have_text(["b", "c", "d", "x5", "z"])
        names.get_by_text("c", exact=True).click()
        expect(names).to_have_text(["b", "c", "c/1", "c/2", "d", "x5", "z"])
        self.act_as("root")
        self.call(pb.PutRequest(key=b"c/3"), pb.PutRequest(key=b"y/1"))
        expect(names).to_have_text(["b", "c", "c/1", "c/2", "c/3", "d", "x5", "y", "z"])

    def test_changeable_keys(self) -> None:
        """There are only buttons for changes that the user's roles permit, also after those have changed."""
        self.start_server(plaintext=True)
        self.put_all(dict.fromkeys(("a/1", "a/5", "b/1"), "1"))
        everything = Permission(permType=READ, key=FROM_KEY, range_end=FROM_KEY)
        part = Permission(permType=WRITE, key=b"a/1", range_end=b"a/3")
        self.add_users(alice=[everything, part])
        page = self.open_page(f"{self.start_console('--user', f'alice:{PASSWORD}')}#/keys/a/1")
        buttons = page.locator("main .toolbar > button")
        changes = ["Edit", "Copy to…", "Rename", "Delete"]
        tools = ["Go back in time", "History", "Compare", "New key here"]
        expect(buttons).to_have_text(["New key", *changes])
        for path, expected in (
            ("a/", tools),
            ("b/", tools[:3]),
            ("a/2", ["Create"]),
            ("a/4", []),
            ("a/5", ["Copy to…"]),
        ):
            page.evaluate("path => { location.hash = `#/keys/${path}` }", path)
            expect(page.get_by_role("heading", name=path, exact=True)).to_be_visible()
            expect(buttons).to_have_text(["New key", *expected])
            if path.endswith("/"):
                imports = ["Import"] if expected == tools else []
                expect(self.open_menu()).to_have_text(["Watch changes", "Export", *imports, "Copy to…"])
        for key in ("e", "Delete"):
            page.keyboard.press(key)
        expect(page.locator(".value")).to_have_text("1")
        expect(page.get_by_role("dialog")).to_have_count(0)

        self.act_as("root")
        self.call(pb.AuthRoleRevokePermissionRequest(role="alice", key=part.key, range_end=part.range_end))
        self.return_to(page)
        expect(buttons).to_have_count(0)
        everything.permType = READWRITE
        self.call(pb.AuthRoleGrantPermissionRequest(name="alice", perm=everything))
        self.return_to(page)
        expect(buttons).to_have_text(["New key", *changes])
        page.evaluate("location.hash = '#/keys/a/'")
        expect(buttons).to_have_text(["New key", *tools])
        expect(self.open_menu()).to_have_text(["Watch changes", "Export", "Import", *changes[1:]])

    def test_certificate(self) -> None:
        """A user without a password is known by the name in the client's certificate."""
        self.start_server()
        options = UserAddOptions(no_password=True)
        self.call(pb.AuthUserAddRequest(name="twistedkv-client", options=options))
        self.add_users()
        expect(self.open_view().get_by_text("You are twistedkv-client.")).to_be_visible()
