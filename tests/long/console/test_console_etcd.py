"""The console works with etcd, too. tests/console has the details; these tests use each view once."""

import json
import re
from typing import ClassVar

from playwright.sync_api import expect

from tests.console.browser import BrowserCase
from tests.support.clients.v2 import V2Connection, V2Request
from tests.support.servers.cases.console import PASSWORD
from tests.support.servers.launchers.processes import Etcd37Process, EtcdProcess
from tests.support.storage.corruption import corrupt
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.rpc_pb2 import CompactionRequest


class Etcd35Tests(BrowserCase):
    kind: ClassVar[type[EtcdProcess]] = EtcdProcess

    def show(self, view: str) -> None:
        self.page.get_by_role("link", name=view, exact=True).click()

    def test_first_page_and_services(self) -> None:
        """Revisions stand in for the times of changes, and for the ages of instances."""
        self.start_server(kind=self.kind)
        self.put("services/web/a", "a.example:80")
        self.grant(0x30, ["services/web/b"], "b.example:80")
        self.call(pb.LeaseRevokeRequest(ID=0x30), *[pb.PutRequest(key=b"other")] * 20)
        page = self.open_console()
        expect(page.locator(".health")).to_have_text("healthy")
        expect(page.locator(".latest li").first).to_contain_text("revision 24")
        self.show("Services")
        expect(page.locator(".service tbody tr")).to_contain_text(["revision 2"])
        expect(page.locator(".lately li")).to_contain_text(
            ["unavailable web b.example:80 revision 4", "registered", "registered"]
        )

    def test_quotas(self) -> None:
        """The view says that etcd has no quotas, which is not an error."""
        self.start_server(kind=self.kind)
        page = self.open_console(view="quotas")
        expect(page.locator(".empty-state")).to_contain_text("etcd")
        expect(page.get_by_role("alert")).to_have_count(0)

    def test_keys(self) -> None:
        """Keys are listed with their leases, edited, renamed and found. etcd records no times of revisions or locks."""
        self.start_server(kind=self.kind)
        self.put("config/port", "80")
        self.grant(0x30, ["backup/30"], ttl_s=1000)
        page = self.open_console()
        expect(self.row("config/")).to_contain_text("1 key, 13 B")
        self.row("backup/").click()
        expect(self.row("30")).to_contain_text(re.compile(r"1\d min.* left"))
        self.row("config/").click()
        self.row("port").click()
        self.press("Edit")
        expect(page.get_by_label("New value")).to_have_text("80")
        page.get_by_label("New value").fill("81")
        self.press("Save")
        expect(page.locator(".value")).to_have_text("81")
        page.get_by_role("tab", name="History").click()
        expect(page.locator(".compared .changed")).to_have_text("8081")
        expect(page.locator(".revisions th")).to_have_text(["Revision", "Change", "Value"])
        self.press("Rename")
        self.confirm("Rename 1 key", name="config/http")
        expect(self.row("http")).to_be_visible()
        page.get_by_role("searchbox").fill("HTTP")
        page.get_by_role("searchbox").press("Enter")
        expect(page.get_by_role("treeitem")).to_have_text(["config/http"])
        self.show("Changes")
        expect(page.get_by_role("listitem").last).to_contain_text("earlier created config/port 80")
        self.show("Leases & locks")
        expect(page.locator(".queue")).to_contain_text(re.compile("Held by lease 0+30 .*since before 20"))
        self.press("Revoke lease")
        self.confirm("Revoke and delete 1 key")
        expect(page.get_by_text("There are no leases.")).to_be_visible()

    def test_folder(self) -> None:
        """Without times, the table and the slider show revisions. A revert and its undo work."""
        self.start_server(kind=self.kind)
        for value in ("first", "old", "new"):
            self.put("f/a", value)
        self.call(CompactionRequest(revision=3))
        page = self.open_console(view="keys/f/")
        expect(page.get_by_role("row").last).to_contain_text("revision 4")
        self.open_time_panel()
        expect(page.get_by_role("slider")).to_have_attribute("min", "3")
        expect(page.get_by_role("button", name="1 hour ago")).to_have_count(0)
        page.get_by_label("Go to a revision").fill("3")
        page.keyboard.press("Enter")
        self.press("Revert all 1")
        expect(self.dialog()).to_contain_text("1 to change")
        self.confirm("Revert 1 key")
        expect(page.get_by_label("Value of f/a")).to_have_value("old")
        self.press("Undo")
        expect(page.get_by_label("Value of f/a")).to_have_value("new")

    def test_restricted_user(self) -> None:
        """The page shows what a user may read and change, although etcd before 3.7 hides that authentication is on."""
        self.start_server(kind=self.kind, plaintext=True)
        self.put_all({"a/1": "1", "b/1": "1", "secret": "1"})
        writable = Permission(permType=Permission.READWRITE, key=b"a/", range_end=b"a0")
        self.add_users(alice=[writable, Permission(key=b"b/", range_end=b"b0")])
        page = self.open_console("--user", f"alice:{PASSWORD}", view="keys/b/1")
        expect(page.locator("[aria-level='1'] .name")).to_have_text(["a/", "b/"])
        expect(page.locator("main .toolbar > button")).to_have_text(["New key", "Copy to…"])
        self.show("Users")
        expect(page.get_by_text("Read and write all keys that start with a/")).to_be_visible()
        page.get_by_label("Key", exact=True).fill("b/1")
        self.press("Check")
        expect(page.get_by_text("No, alice cannot write the key b/1.")).to_be_visible()
        self.show("Cluster")
        expect(page.locator(".summary")).to_contain_text("The cluster is healthy")
        expect(page.locator("main button")).to_have_text(["Check again"])

    def test_cluster(self) -> None:
        """Members are shown, compared, defragmented, removed and added, and a snapshot is saved."""
        cluster = self.cluster_of(*[self.kind] * 3)
        cluster.start()
        cluster.ctl("put", "k", "sound")
        leader = cluster.leader()
        self.server, faulty = (each for each in cluster.members if each is not leader)
        faulty.stop()
        corrupt(faulty, b"k")
        faulty.start()
        page = self.open_console(view="cluster")
        expect(page.locator(".summary")).to_contain_text("The cluster is healthy: 3 of 3 voting members are up")
        expect(page.get_by_role("slider", name="Requests")).to_be_visible()
        self.press("Check data consistency")
        expect(page.locator(".findings")).to_contain_text(f"the data of {faulty.name} differs")
        self.card(self.server.name).get_by_role("button", name="Make leader").click()
        self.confirm("Make leader")
        expect(page.locator(".summary")).to_contain_text(f"{self.server.name} is the leader")
        self.press("Defragment")
        self.confirm("Defragment")
        expect(page.get_by_text("Defragmented 3 members")).to_be_visible()
        self.press("Save a snapshot")
        with page.expect_download() as download:
            self.confirm("Save")
        self.assertEqual(self.tkv_json("snapshot", "status", str(download.value.path()))["revision"], 2)
        self.card(faulty.name).get_by_role("button", name="Remove").click()
        self.confirm("Remove")
        expect(self.card(faulty.name)).to_have_count(0)

        new = cluster.make(self.kind)
        self.press("Add a member")
        self.confirm("Add", name=new.name, url=new.peer_url)
        settings = dict(line.split("=", 1) for line in self.dialog().locator("pre").inner_text().splitlines())
        self.confirm("Close")
        new.initial_cluster, new.cluster_state = json.loads(settings["ETCD_INITIAL_CLUSTER"]), "existing"
        new.start()
        self.card(new.name).get_by_role("button", name="Promote").click()
        self.confirm("Promote")
        expect(self.card(new.name)).to_contain_text("follower")
        alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=cluster.id_of(new), alarm=pb.NOSPACE)
        self.assertEqual(self.client(self.server).call(alarm).code, 0)
        expect(page.locator(".alarm")).to_contain_text(f"NOSPACE on {new.name}")


class Etcd37Tests(Etcd35Tests):
    kind = Etcd37Process


class V2Tests(BrowserCase):
    def test_keys(self) -> None:
        """The keys of etcd's v2 API are shown and edited."""
        self.start_server("--enable-v2", kind=EtcdProcess)
        connection = V2Connection(self.server)
        self.addCleanup(connection.close)
        self.assertEqual(connection.ask(V2Request("PUT", b"/v2/keys/a?value=old")).status, 201)
        page = self.open_console()
        page.get_by_role("link", name="v2 keys").click()
        self.row("a").click()
        self.press("Edit")
        self.confirm("Save", value="new")
        expect(page.locator(".value")).to_have_text("new")
