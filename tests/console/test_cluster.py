"""The members of a cluster in the console."""

import json
import re
import ssl

from playwright.sync_api import Route, expect

from tests.console.browser import BrowserCase, line_count
from tests.support.security.encryption import OLD, write_keys
from tests.support.servers.cases.console import PASSWORD
from tests.support.servers.cases.localcluster import LocalClusterCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TwistedkvProcess, free_ports
from twistedkv.cli.localcluster import LocalCluster, is_healthy
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.keys import FROM_KEY
from twistedkv.pb.rpc_pb2 import MemberListRequest, PutRequest


class ClusterTests(BrowserCase):
    def test_members(self) -> None:
        """The page shows the state of each member, and moves the leadership. It removes no member that the quorum
        needs. Once the quorum is lost, the view of the keys says so, too."""
        cluster = self.cluster_of(*[TwistedkvProcess] * 3)
        cluster.start()
        leader = cluster.leader()
        self.server = next(each for each in cluster.members if each is not leader)
        self.open_console("--command-timeout=5s", view="cluster")
        summary = self.page.locator(".summary")
        expect(summary).to_contain_text("The cluster is healthy: 3 of 3 voting members are up")
        expect(self.card(self.server.name)).to_contain_text("SQLite")
        plot = self.page.get_by_role("slider", name="Latency")
        plot.focus()
        self.page.keyboard.press("Home")
        expect(plot).to_have_attribute("aria-valuetext", re.compile(r"[\d:]{8}: m1 [\d.]+, m2 [\d.]+, m3 [\d.]+"))
        expect(self.page.locator(".findings")).to_contain_text("all 3 voting members respond")
        self.card(self.server.name).get_by_role("button", name="Make leader").click()
        self.confirm("Make leader")
        expect(summary).to_contain_text(f"{self.server.name} is the leader")
        down, needed = (each for each in cluster.members if each is not self.server)
        down.kill9()
        expect(summary).to_contain_text("2 of 3 voting members are up")
        expect(self.card(down.name)).to_contain_text("down")
        expect(self.page.locator(".health")).to_have_text("degraded")
        self.card(self.server.name).get_by_role("button", name="Remove").click()
        self.confirm("Remove")
        expect(self.dialog().get_by_role("alert")).to_contain_text(f"these members do not respond: {down.name}")
        self.assertIs(cluster.leader(), self.server)
        self.confirm("Cancel")
        needed.kill9()
        expect(summary).to_contain_text("No quorum: 1 of 3 voting members are up")
        self.page.get_by_role("link", name="Keys").click()
        expect(self.page.get_by_role("tree")).to_contain_text("has no quorum")
        expect(self.page.locator(".health")).to_have_text("no quorum")
        expect(self.page.get_by_role("alert")).to_contain_text("has no quorum")

    def test_new_member(self) -> None:
        """A member is added, started with the settings that the page shows, promoted and removed.

        In the plots, the other member keeps its colour.
        """
        cluster = self.cluster_of(TwistedkvProcess)
        cluster.start()
        self.server = cluster.members[0]
        self.open_console(view="cluster")
        colour = self.page.locator(".legend li").filter(has_text="m1").first.locator("path")
        expect(colour).to_have_class("line line-0")
        new = cluster.make(TwistedkvProcess)
        new.name = "a1"  # comes first in all lists
        self.press("Add a member")
        self.confirm("Add", name=new.name, url=new.peer_url)
        settings = self.page.get_by_role("dialog").locator("pre")
        variables = dict(line.split("=", 1) for line in settings.inner_text().splitlines())
        self.assertEqual(line_count(settings), len(variables))
        new.initial_cluster = json.loads(variables["ETCD_INITIAL_CLUSTER"])
        new.cluster_state = json.loads(variables["ETCD_INITIAL_CLUSTER_STATE"])
        self.confirm("Close")
        new.start()
        card = self.card(new.name)
        expect(card).to_contain_text("learner")
        expect(self.page.locator(".legend").first.locator("li")).to_contain_text([new.name, "m1"])
        expect(colour).to_have_class("line line-0")
        card.get_by_role("button", name="Promote").click()
        dialog = self.page.get_by_role("dialog")
        expect(dialog).to_contain_text("The cluster will have 2 voting members, of which 2 must respond.")
        self.confirm("Promote")
        expect(card).to_contain_text("follower")
        card.get_by_role("button", name="Remove").click()
        expect(dialog).to_contain_text("The cluster will have 1 voting member, of which 1 must respond.")
        self.confirm("Remove")
        expect(card).to_have_count(0)
        expect(self.page.locator(".findings")).to_contain_text("the cluster has only one member")

    def test_invalid_member(self) -> None:
        """A name in use and a bad peer URL add nothing. Escape does not hide the settings of a member that is added."""
        self.start_server()
        page = self.open_console(view="cluster")
        free = f"https://127.0.0.1:{free_ports(1)[0]}"
        self.press("Add a member")
        for name, url, shown in (
            (f" {self.server.name} ", free, self.server.name),
            ("a=b", free, "="),
            ("new", "127.0.0.1:1", "127.0.0.1:1"),
            ("new", self.server.peer_url, "already has this peer URL"),
        ):
            self.confirm("Add", name=name, url=url)
            expect(self.dialog().get_by_role("alert")).to_contain_text(shown)
        self.assertEqual(len(self.call(MemberListRequest()).members), 1)
        held: list[Route] = []
        page.route("**/add-member", held.append, times=1)
        with page.expect_request("**/add-member"):
            self.confirm("Add", name="new", url=free)
        page.keyboard.press("Escape")
        expect(self.dialog().get_by_role("status")).to_be_visible()
        held[0].continue_()
        expect(self.dialog().locator("pre")).to_contain_text(f"new={free}")

    def test_new_session(self) -> None:
        """After the session has ended and the user has signed in again, the view follows the cluster again."""
        self.start_server("--enable-ui")
        self.add_users()
        page = self.open_page(f"{self.server.endpoint}/ui/#/cluster")
        self.confirm("Sign in", user="root", password=PASSWORD)
        expect(page.locator(".summary")).to_contain_text("healthy")
        page.evaluate("async () => (await import('./server/api.js')).ask('logout', {})")
        self.confirm("Sign in", user="root", password=PASSWORD)
        url = f"https://127.0.0.1:{free_ports(1)[0]}"
        self.tkv(f"--user=root:{PASSWORD}", "member", "add", "new", "--learner", f"--peer-urls={url}")
        expect(page.locator(".member")).to_have_count(2)

    def test_maintenance(self) -> None:
        """A snapshot is downloaded, defragmenting is cancelled and then done, and an alarm is shown and disarmed."""
        self.start_server("--quota-backend-bytes", "3000000")
        self.put_all({f"key{number}": bytes(50_000) for number in range(20)})
        self.open_console(view="cluster")
        self.press("Save a snapshot")
        with self.page.expect_download() as waiting:
            self.confirm("Save")
        waiting.value.save_as(self.path("snapshot.db"))
        expect(self.page.get_by_text("Downloaded the snapshot")).to_be_visible()
        self.assertEqual(self.tkv_json("snapshot", "status", str(self.path("snapshot.db")))["revision"], 21)
        held: list[Route] = []  # requests that are not answered
        self.page.route("**/defragment", held.append, times=1)
        self.press("Defragment")
        with self.page.expect_request("**/defragment"):
            self.confirm("Defragment")
        with self.page.expect_event("requestfailed", lambda request: request.url.endswith("/defragment")):
            self.confirm("Cancel")
        held[0].abort()
        self.press("Defragment")
        self.confirm("Defragment")
        expect(self.page.get_by_text("Defragmented 1 member")).to_be_visible()
        while self.kv.call(PutRequest(key=b"key", value=bytes(500_000))).code == 0:
            pass  # until the quota is exceeded
        expect(self.page.locator(".summary")).to_contain_text("NOSPACE")
        expect(self.page.locator(".health")).to_have_text("alarm")
        self.press("Disarm")
        self.confirm("Disarm")
        expect(self.page.locator(".summary")).to_contain_text("The cluster is healthy")

    def test_snapshot_of_encrypted_store(self) -> None:
        """The dialog names the command that can encrypt a snapshot."""
        self.start_server(write_keys(self.directory / "keys", OLD))
        self.open_console(view="cluster")
        self.press("Save a snapshot")
        self.confirm("Save")
        expect(self.page.get_by_role("dialog").get_by_role("alert")).to_contain_text("--encryption-key-file")

    def test_backup(self) -> None:
        """A button has the member restore its newest backup."""
        backups = self.path("backups")
        backups.mkdir()
        (self.server,) = self.start(TwistedkvProcess, options=[f"--backup-dir={backups}"])
        until("there is a backup", lambda: "wrote a backup" in self.server.log_since())
        self.open_console(view="cluster")
        self.page.get_by_role("button", name="Verify backup").click()
        expect(self.page.locator(".findings")).to_contain_text(str(backups), timeout=90_000)

    def test_restricted(self) -> None:
        """Users without the role root see the members, but no buttons that the cluster would refuse. --read-only has no
        buttons for changes."""
        self.start_server()
        self.add_users(bob=[Permission(key=FROM_KEY, range_end=FROM_KEY)])
        self.open_console(f"--user=bob:{PASSWORD}", view="cluster")
        expect(self.page.locator(".summary")).to_contain_text("The cluster is healthy: the only voting member is up")
        expect(self.page.get_by_text("Only users with the role root can change the cluster")).to_be_visible()
        expect(self.page.locator("main button")).to_have_text(["Check again"])
        self.open_console(f"--user=root:{PASSWORD}", "--read-only", view="cluster")
        expect(self.page.locator("main button")).to_have_text(["Save a snapshot…", "Check again"])


class ServerCertificateTests(LocalClusterCase, BrowserCase):
    """The members of ``tkv cluster``, whose server certificate is not valid for clients."""

    def open_member(self, *options: str) -> None:
        """Start the members with their consoles, and open that of the first, which also gets ``options``."""
        cluster = LocalCluster(self.data, self.first_port, print)
        files, first = cluster.prepare(), cluster.members[0]
        for member in cluster.members:
            self.spawn(str(member.script), "--enable-ui", *(options if member is first else ()))
        context = ssl.create_default_context(cafile=files.ca.certificate)
        context.load_cert_chain(files.client.certificate, files.client.key)
        until("the members are healthy", lambda: all(is_healthy(member, context) for member in cluster.members))
        self.open_page(f"{first.endpoint}/ui/#/cluster", certificate=files.client)

    def test_status_of_all(self) -> None:
        """A member asks the others with its peer certificate."""
        self.open_member()
        expect(self.page.locator(".summary")).to_contain_text("healthy: 3 of 3")
        expect(self.page.locator(".member")).to_contain_text(["Raft index"] * 3)

    def test_refused_certificate(self) -> None:
        """Members that refuse the certificate are up, also for the header of other views."""
        self.open_member(f"--peer-trusted-ca-file={self.data}/m1/../pki/ca.crt")  # It seems to be another CA.
        expect(self.page.locator(".summary")).to_contain_text("healthy: 3 of 3")
        expect(self.card("m2").locator(".role")).to_have_text("up")
        expect(self.page.locator(".findings")).to_contain_text("all 3 voting members respond")
        self.page.get_by_role("link", name="Users").click()
        for _ in range(2):
            with self.page.expect_response("**/health") as answer:
                pass
        self.assertEqual(answer.value.json()["health"]["state"], "healthy")
