"""Tests of the console that need several members, many tabs or much data, or that repeat a step many times."""

import re
from datetime import timedelta

from playwright.sync_api import expect

from tests.console.browser import BrowserCase, SharedServerCase, line_count
from tests.support.security.certificates import signed_pair
from tests.support.security.pki import ensure_certificates, issue_user_certificate
from tests.support.servers.cases.console import CHEAP_PASSWORDS, PASSWORD
from tests.support.servers.launchers.processes import TwistedkvProcess, free_ports
from tests.support.storage.corruption import corrupt
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.rpc_pb2 import (
    CORRUPT,
    AlarmRequest,
    RangeRequest,
)

HIDE = """hidden => {
    Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
    document.dispatchEvent(new Event("visibilitychange"));
}"""


class ClusterTests(BrowserCase):
    def test_different_data(self) -> None:
        """The comparison finds a member whose data was changed by a faulty disk. Its alarm is shown and disarmed."""
        cluster = self.cluster_of(*[TwistedkvProcess] * 3)
        cluster.start()
        cluster.ctl("put", "k", "sound")
        leader = cluster.leader()
        faulty = next(each for each in cluster.members if each is not leader)
        faulty.stop()
        corrupt(faulty, b"k")
        faulty.start()
        self.server = next(each for each in cluster.members if each is not faulty)
        self.open_console(view="cluster")
        self.press("Check data consistency")
        findings = self.page.locator(".findings")
        expect(findings).to_contain_text(f"the data of {faulty.name} differs from that of m")
        alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=cluster.id_of(faulty), alarm=CORRUPT)
        self.assertEqual(self.client(self.server).call(alarm).code, 0)
        expect(self.page.locator(".summary")).to_contain_text("CORRUPT: an alarm is active")
        expect(self.page.locator(".alarm")).to_contain_text(f"CORRUPT on {faulty.name}")
        expect(findings).to_contain_text("tkv alarm disarm")
        self.press("Disarm")
        self.confirm("Disarm")
        expect(self.page.locator(".summary")).to_contain_text("The cluster is healthy")
        expect(findings).to_contain_text("no alarms")
        self.press("Check again")
        expect(findings).not_to_contain_text("differs")

    def test_certificate(self) -> None:
        """The page warns before a certificate expires."""
        cluster = self.cluster_of(TwistedkvProcess)
        assert cluster.tls is not None
        authority = ensure_certificates(cluster.tls.ca.parent).ca
        pair = signed_pair(authority, self.directory / "expiring", "127.0.0.1", lifetime=timedelta(days=9.5))
        cluster.start()  # Its check for readiness refuses a certificate without an authority key identifier.
        pair.key.replace(cluster.tls.server_key)
        pair.certificate.replace(cluster.tls.server_cert)
        self.server = cluster.members[0]
        self.open_console(view="cluster")
        expect(self.card("m1").get_by_text("expires on")).to_be_visible()
        expect(self.page.locator(".findings")).to_contain_text("the certificate of m1 expires in 9 days")

    def test_separate_http_port(self) -> None:
        """Metrics at a port of their own are found if that is advertised. Otherwise, the page says what is missing."""
        (port,) = free_ports(1)
        url = f"https://127.0.0.1:{port}"
        server = self.cluster_of(type("Member", (TwistedkvProcess,), {"http_port": port})).members[0]
        server.options = (f"--listen-client-http-urls={url}",)
        server.start()
        self.server = server
        self.open_console(view="cluster")
        expect(self.page.get_by_text("Only latency is available for m1: cannot read the metrics")).to_be_visible()
        requests = self.page.get_by_role("slider", name="Requests")
        expect(requests).to_have_count(0)
        expect(self.page.locator(".findings")).to_contain_text("the load and disk latency of m1 are unknown")
        server.options += (f"--advertise-client-urls={server.endpoint},{url}",)
        server.restart()
        expect(requests).to_be_visible()
        expect(self.page.get_by_text("Only latency is available for m1")).to_have_count(0)

    def test_replica(self) -> None:
        """A replica is added with the settings that the page shows, and is not offered a promotion."""
        cluster = self.cluster_of(TwistedkvProcess)
        cluster.start()
        self.server = cluster.members[0]
        self.open_console(view="cluster")
        new = cluster.make(TwistedkvProcess)
        self.press("Add a member")
        self.page.get_by_role("checkbox", name="As a replica").check()
        self.confirm("Add", name=new.name, url=new.peer_url)
        expect(self.dialog().locator("pre")).to_contain_text('TWISTEDKV_REPLICA="true"')
        self.confirm("Close")
        new.initial_cluster, new.cluster_state = f"m1={self.server.peer_url},m2={new.peer_url}", "existing"
        new.options += ("--replica",)
        new.start()
        expect(self.card(new.name).locator(".role")).to_have_text("replica")
        expect(self.card(new.name).get_by_role("button")).to_have_text(["Remove…"])


class MemberTests(BrowserCase):
    """The console that a member serves."""

    def test_user_of_a_certificate(self) -> None:
        """Only the member that serves the page can check a browser's certificate. The page says what that prevents."""
        cluster = self.cluster_of(
            *[TwistedkvProcess] * 3, options=["--enable-ui", CHEAP_PASSWORDS, "--enable-v2=false"]
        )
        cluster.start()
        assert cluster.tls is not None
        own = next(each for each in cluster.members if each is not cluster.leader())
        other = next(each for each in cluster.members if each not in (own, cluster.leader()))
        self.use(own)
        self.add_users()
        root = issue_user_certificate(cluster.tls.ca.parent, "root")
        page = self.open_page(f"{own.endpoint}/ui/#/cluster", certificate=root)
        expect(page.get_by_text(f"Only {own.name} can check your browser's certificate")).to_be_visible()
        expect(page.get_by_role("button", name="Make leader")).to_have_count(0)
        expect(page.get_by_role("definition").get_by_text("https://")).to_have_text(
            [each.endpoint for each in cluster.members]
        )
        self.press("Defragment…")
        self.confirm("Defragment")
        expect(page.get_by_text("Defragmented 1 member")).to_be_visible()
        self.card(other.name).get_by_role("button", name="Remove…").click()
        self.confirm("Remove")
        expect(page.get_by_text(f"Removed {other.name}")).to_be_visible()

    def test_separate_http_port(self) -> None:
        """With --listen-client-http-urls, the page has the metrics of the member that serves it."""
        (port,) = free_ports(1)
        kind = type("Member", (TwistedkvProcess,), {"http_port": port})
        options = ["--enable-ui", CHEAP_PASSWORDS, f"--listen-client-http-urls=http://127.0.0.1:{port}"]
        self.start(kind, options=options, plaintext=True)
        page = self.open_page(f"http://127.0.0.1:{port}/ui/#/cluster")
        expect(page.get_by_role("slider", name="Requests")).to_be_visible()


class SizeTests(SharedServerCase):
    def test_many_leases(self) -> None:
        """Many leases are shown a page at a time, and can be searched. A lock that begins on any of them appears soon,
        also if more keys change at the same time than the console sends to the page."""
        self.start_server()
        for number in range(1, 602):
            self.call(pb.LeaseGrantRequest(ID=number, TTL=500))
        self.call(pb.PutRequest(key=b"last", lease=601))
        page = self.open_console("--read-only", view="coordination")
        expect(page.get_by_text("1 to 50 of 601 leases")).to_be_visible(timeout=30_000)
        for number in (100, 300, 500):
            self.call(pb.PutRequest(key=b"job-%d/%x" % (number, number), lease=number))
        self.lock_amid_changes(600)
        expect(page.get_by_text("Held by")).to_have_count(4, timeout=10_000)
        self.press("Next")
        expect(page.get_by_text("51 to 100 of 601 leases")).to_be_visible()
        page.keyboard.press("/")
        page.keyboard.type("last")
        expect(page.get_by_text("0000000000000259")).to_be_visible()
        expect(page.get_by_role("button", name="Revoke")).to_have_count(0)

    def lock_amid_changes(self, lease_id: int) -> None:
        """Create a key in a transaction that deletes hundreds of others."""
        for first in range(0, 300, 100):
            puts = [pb.PutRequest(key=b"old/%d" % number) for number in range(first, first + 100)]
            self.call(pb.TxnRequest(success=[pb.RequestOp(request_put=each) for each in puts]))
        put = pb.PutRequest(key=b"job-%d/%x" % (lease_id, lease_id), lease=lease_id)
        delete = pb.DeleteRangeRequest(key=b"old/", range_end=b"old0")
        operations = [pb.RequestOp(request_put=put), pb.RequestOp(request_delete_range=delete)]
        self.assertTrue(self.call(pb.TxnRequest(success=operations)).succeeded)

    def test_stop_copy(self) -> None:
        """Copying goes on after a reload, ends when the user stops it, and the page says how far it came."""
        self.open_with({f"a/{number}": "" for number in range(30_000)})
        self.row("a/").click()
        self.choose("Copy")
        self.confirm("Copy 30,000 keys", name="b/")
        expect(self.dialog().get_by_role("progressbar")).to_have_attribute("value", re.compile("[1-9]"))
        self.page.reload()
        self.press("Stop")
        notice = self.page.get_by_text(re.compile("Stopped. Copied .* of 30,000 keys"))
        expect(notice).to_be_visible()
        count = self.call(RangeRequest(key=b"b/", range_end=b"b0")).count
        self.assertLess(count, 30_000)
        expect(notice).to_contain_text(f"Copied {count:,} of")

    def test_many_tabs(self) -> None:
        """Hidden tabs need no connection, because a browser has only six for all of them. They miss no change."""
        self.put("a", "1")
        first = self.open_page(self.address)
        for number in range(7):
            page = self.open_tab(self.address) if number else first
            expect(page.get_by_role("treeitem")).to_have_count(1)
            page.evaluate(HIDE, True)
        self.put_all({"b": "1"})
        first.evaluate(HIDE, False)
        expect(first.locator(".is-changed")).to_have_text("b")


class UserTests(BrowserCase):
    def test_audit_log(self) -> None:
        """What the page reads again every few seconds does not fill the audit log with refusals."""
        log = self.path("audit.log")
        self.start_server(f"--audit-log={log}", plaintext=True)
        self.add_users(alice=[Permission(key=b"a")])
        address = self.start_console("--user", f"alice:{PASSWORD}")
        for view, last_request in (("users", "**/auth/status"), ("keys", "**/auth/role/get")):
            page = self.open_page(f"{address}#/{view}")
            with page.expect_response("**/has-v2-keys"):
                page.reload()
            lengths = []
            for _ in range(4):
                with page.expect_response(last_request):
                    self.return_to(page)
                lengths.append(len(self.audited(log)))
            self.assertEqual(lengths[1], lengths[-1], log.read_text())

    def test_commands(self) -> None:
        """No line ends within a command, however narrow the page is."""
        self.start_server()
        page = self.open_console(view="users")
        self.press("Enable")
        commands = page.get_by_role("dialog").locator("code")
        expect(commands).to_have_text(["tkv ui", "--user root"])
        for width in range(320, 600, 20):
            page.set_viewport_size({"width": width, "height": 844})
            self.assertEqual([line_count(each) for each in commands.all()], [1, 1], width)
