"""The first page, the health in the header, services, and what protects the cluster."""

import json
import re
from datetime import UTC, datetime, timedelta
from typing import Final

from playwright.sync_api import Locator, expect

from tests.console.browser import NARROW, BrowserCase, SharedServerCase, browser
from tests.support.servers.cases.console import PASSWORD
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.statuses import CheckResult, HealthReport, maintenance_key, report_key
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission

MARKUP: Final = "<img src=x onerror=alert(1)>"
STATE: Final = """async () => {
    const { follow } = await import("./server/api.js");
    for await (const each of follow("cluster")) return each;
}"""
TRANSFERRED: Final = "performance.getEntries().reduce((sum, each) => sum + (each.transferSize ?? 0), 0)"


class OverviewTests(SharedServerCase):
    def test_first_page(self) -> None:
        """The page names the cluster, its largest prefixes and latest changes, and hides secrets. Text stays text."""
        self.open_with({f"flags/{number}": "on" for number in range(6)} | {f"{MARKUP}/a": ""})
        page = self.page
        expect(page.locator(".overview h2")).to_have_text(self.server.name)
        expect(page.locator(".overview")).to_contain_text("The cluster is healthy")
        expect(page.get_by_role("link", name="Go back in time")).to_have_attribute("href", "#/keys/%")
        expect(page.locator(".bars li")).to_contain_text(["flags/ 6 keys", f"{MARKUP}/ 1 key"])
        self.put(f"{MARKUP}/a", MARKUP)
        self.put("password", "hunter2")
        self.call(pb.DeleteRangeRequest(key=b"flags/", range_end=b"flags0"))
        lines = page.locator(".latest li")
        expect(lines).to_contain_text(["deleted flags/ 6 keys", "created password", f"changed {MARKUP}/a {MARKUP}"])
        expect(lines.first).to_contain_text(re.compile("just now|s ago"))
        expect(page.locator("main img")).to_have_count(0)
        expect(lines.nth(1)).not_to_contain_text("hunter2")
        self.press("Show the value of password")
        expect(lines.nth(1)).to_contain_text("hunter2")
        expect(page.locator(".bars li")).to_have_count(1)
        page.locator(".bars a").click()
        expect(page.get_by_role("heading", name=f"{MARKUP}/")).to_be_visible()

    def test_largest(self) -> None:
        """Prefixes are ranked and drawn by their numbers of keys, because the size of a large one is not known."""
        self.open_with({"one/a": "x" * 100_000} | {f"many/{number}": "x" * 4 for number in range(10)})
        expect(self.page.locator(".bars .label")).to_have_text(["many/", "one/"])
        expect(self.page.locator(".bar").last).to_have_attribute("style", "width: 10%;")

    def test_narrow(self) -> None:
        """On a phone, the introduction, the tree and all tabs are on the first screen."""
        self.open_with({"registry/pods/a": "", "registry/pods/b": "", "registry/nodes/a": ""}, size=NARROW)
        expect(self.page.locator(".bars .label")).to_have_text(["registry/pods/", "registry/nodes/"])
        for name in ("Go back in time", "Health: healthy", "Users"):
            expect(self.page.get_by_role("link", name=name)).to_be_in_viewport(ratio=1)
        expect(self.row("registry/")).to_be_in_viewport()

    def test_weight(self) -> None:
        """With an empty cache, the first page transfers less than 150 kB."""
        self.put_all({f"folder{number}/key": "value" for number in range(30)})
        page = browser().new_page()
        self.addCleanup(page.close)
        page.goto(self.address)
        for complete in (".bars", ".latest", ".health.good"):
            expect(page.locator(complete)).to_be_visible()
        self.assertTrue(30_000 < (transferred := page.evaluate(TRANSFERRED)) < 150_000, transferred)

    def test_services(self) -> None:
        """Instances appear and disappear, with their tags and ages. What happened before is listed, too."""
        page = self.open_page(f"{self.address}#/services")
        expect(page.get_by_role("main")).to_contain_text("tkv service register")
        first, second = Instance("web", "10.0.0.5:80", [MARKUP]), Instance("web", "10.0.0.6:80")
        self.grant(7, [first.key.decode()], first.encoded().decode())
        self.put(second.key.decode(), second.address)
        self.put_all({f"services/{MARKUP}": MARKUP, "services/db/password": "hunter2"})
        rows = page.get_by_role("region", name="web").locator("tbody tr")
        expect(rows).to_contain_text([MARKUP, second.address])
        expect(rows.last.locator(".number")).to_have_text(re.compile(r"\d s"))
        expect(page.locator(".malformed")).to_contain_text(f"services/{MARKUP}")
        self.call(pb.LeaseRevokeRequest(ID=7))
        expect(rows).to_have_count(1)
        page.reload()
        expect(page.locator(".lately li")).to_contain_text(
            [f"unavailable web {first.address}", f"registered web {first.address}"]
        )
        expect(page.get_by_role("main")).not_to_contain_text("hunter2")
        expect(page.locator("main img")).to_have_count(0)

    def test_sick_instances(self) -> None:
        """Failing and disabled instances come first, with the reason folded, and follow changes of their status."""
        page = self.open_page(f"{self.address}#/services")
        well, sick = Instance("web", "10.0.0.5:80", meta={"zone": MARKUP}), Instance("web", "10.0.0.6:80")
        failed = CheckResult("http", False, MARKUP, datetime.now(UTC) - timedelta(minutes=5))
        self.put(well.key.decode(), well.encoded().decode())
        self.put(report_key(sick).decode(), HealthReport(sick, (failed,)).encoded().decode())
        web = page.get_by_role("region", name="web")
        expect(web.locator("tbody tr")).to_contain_text([sick.address, f"zone={MARKUP}"])
        expect(web.locator(".failing")).to_contain_text("5 min")
        expect(web).not_to_contain_text("http:")
        web.locator(".failing").get_by_role("button", name="Details").click()
        expect(web.locator(".details")).to_contain_text(f"http: {MARKUP}")
        self.put(maintenance_key(well).decode(), "new disk")
        expect(web.locator(".counts .badge")).to_have_text(["1 failing", "1 in maintenance"])
        web.locator(".maintenance").get_by_role("button", name="Details").click()
        expect(web.locator(".details").last).to_contain_text("new disk")
        expect(page.locator("main img")).to_have_count(0)

    def test_nodes(self) -> None:
        """Instances at one address have a row each, which names their node, and says if that is down."""
        dead, live = (
            Instance("web", "10.0.0.5:80", meta={"about": f"first\n{MARKUP}"}, consul={"Node": node, "ID": "a"})
            for node in ("n1", "n2")
        )
        self.put("service-status/web/+n1+10.0.0.5:80", HealthReport(dead, is_retained=True).encoded().decode())
        self.put(live.key.decode(), live.encoded().decode())
        page = self.open_page(f"{self.address}#/services")
        rows = page.locator(".instance")
        expect(rows).to_contain_text([re.compile("10.0.0.5:80.*node down.*a on n1", re.DOTALL), "a on n2"])
        expect(rows.first.locator(".number")).to_have_text("\N{EN DASH}")
        rows.first.get_by_role("button", name="Details").click()
        expect(page.locator(".details")).to_contain_text(f"about=first\n{MARKUP}")
        expect(page.locator("main img")).to_have_count(0)

    def test_service_with_a_warning_is_degraded(self) -> None:
        """DNS still returns an instance with a warning, so its service is not down."""
        for name, is_warning in (("api", True), ("web", False)):
            instance, check = Instance(name, "10.0.0.5:80"), CheckResult("ttl", False, "", is_warning=is_warning)
            self.put(report_key(instance).decode(), HealthReport(instance, (check,)).encoded().decode())
        page = self.open_page(f"{self.address}#/services")
        expect(page.locator(".service .title")).to_have_text(["web down", "api degraded"])

    def test_labels_of_changes_fit_in_a_wide_font(self) -> None:
        """The longest label ends before the name of the service."""
        self.grant(7, ["services/web/a"], "10.0.0.5:80")
        self.call(pb.LeaseRevokeRequest(ID=7))
        page = self.open_page(f"{self.address}#/services")
        change = page.locator(".lately li").first
        expect(change).to_contain_text("unavailable web")
        label_end, name_start = change.evaluate("""(item) => {
            const [label, name] = item.children, text = document.createRange();
            label.style.font = "16px 'DejaVu Sans'";
            text.selectNodeContents(label);
            return [text.getBoundingClientRect().right, name.getBoundingClientRect().left];
        }""")
        self.assertLess(label_end, name_start)

    def test_laptop(self) -> None:
        """Seven instances fit on a laptop, even if each is a failing service of its own with long texts."""
        failed = CheckResult("http", False, "a line of output\n" * 30)
        for number in range(7):
            instance = Instance(f"my_shop{number}", "10.0.0.5:8080", ["middlewares=login,compress" * 5, "v2"])
            self.put(report_key(instance).decode(), HealthReport(instance, (failed,)).encoded().decode())
        page = self.open_page(f"{self.address}#/services", size=(1366, 650))  # without the browser's own bars
        expect(page.locator(".service tbody tr")).to_have_count(7)
        expect(page.locator(".service").last).to_be_in_viewport(ratio=1)

    def test_maintenance(self) -> None:
        """The button disables and enables an instance. A service is down without a passing one, whatever the filter."""
        first, second = Instance("web", "10.0.0.5:80"), Instance("web", "10.0.0.6:80")
        self.put_all({first.key.decode(): first.address, second.key.decode(): second.address})
        page = self.open_page(f"{self.address}#/services")
        down = page.get_by_role("heading", name="web down")
        for instance in (first, second):
            expect(down).to_have_count(0)
            page.get_by_role("row", name=instance.address).get_by_role("button", name="Maintenance").click()
            self.confirm("Disable", reason="new disk")
            expect(page.get_by_role("row", name=instance.address)).to_contain_text("End maintenance")
            self.assertEqual(json.loads(self.value_of(maintenance_key(instance).decode()))["Reason"], "new disk")
        expect(down).to_be_visible()
        page.get_by_role("row", name=first.address).get_by_role("button", name="End maintenance").click()
        self.confirm("Enable")
        expect(down).to_have_count(0)
        page.get_by_role("searchbox").fill(second.address)
        expect(page.locator(".instance")).to_have_count(1)
        expect(down).to_have_count(0)

    def test_long_running(self) -> None:
        """Hours of thinned samples are one line. Standbys, replicas, encryption and renewal are shown."""
        page = self.open_page(self.address)
        state = page.evaluate(STATE)
        (member,) = state["members"]
        member["protection"] |= {"isEncrypted": True, "renews": True}
        state["members"].append(member | {"id": "2", "number": 1, "name": "r1", "isLearner": True, "isReplica": True})
        state["standbys"] = [{"url": "https://db2:2379", "state": "waits"}]
        state["samples"] = [
            {"time": 120 * at, "span": 120, "members": {member["id"]: {"latency_ms": 2 + at % 3}}} for at in range(91)
        ]
        page.route("**/ui/cluster", lambda route: route.fulfill(body=json.dumps(state) + "\n"))
        page.get_by_role("link", name="Cluster", exact=True).click()
        line = page.get_by_role("slider", name="over the last 3 h").locator(".line-0")
        expect(line).to_have_attribute("d", re.compile("^M[^M]+$"))
        self.press("Last 5 minutes")
        expect(page.get_by_role("slider")).to_have_attribute("aria-valuemax", "2")
        cards = ["--backup-dir", "is encrypted", "Certificates are renewed", "r1: up to date", "db2:2379: waits"]
        expect(page.locator(".protection .card")).to_contain_text(cards)

    def test_empty_states(self) -> None:
        """Views without entries say what to do."""
        for view, advice in (("coordination", ["tkv lock", "tkv lease grant"]), ("users", ["Create", "Create"])):
            expect(self.open_page(f"{self.address}#/{view}").locator(".empty-state")).to_contain_text(advice)


class OwnServerTests(BrowserCase):
    def protection(self, name: str) -> Locator:
        return self.page.get_by_role("region", name=name, exact=True)

    def test_restricted(self) -> None:
        """A user sees only the own prefixes, changes and services, and causes no refusal in the audit log."""
        log = self.path("audit.log")
        self.start_server(f"--audit-log={log}", plaintext=True)
        for key in ("app/a", "services/web/a", "services/db/a", *["other/a"] * 15):
            self.put(key, "host:80")
        ranges = ((b"app/", b"app0"), (b"services/web/", b"services/web0"))
        self.add_users(alice=[Permission(key=key, range_end=end) for key, end in ranges])
        address = self.start_console(f"--user=alice:{PASSWORD}")
        before = len(self.audited(log))
        page = self.open_page(address)
        expect(page.locator(".bars .label")).to_have_text(["services/web/", "app/"])
        expect(page.locator(".latest .label")).to_have_text(["services/web/a", "app/a"])
        page.get_by_role("link", name="Services", exact=True).click()
        expect(page.locator(".service h2")).to_contain_text(["web"])
        expect(page.locator(".lately li")).to_have_count(1)
        expect(page.get_by_role("button", name="Maintenance")).to_have_count(0)
        entries = self.audited(log)[before:]
        self.assertEqual([each for each in entries if each["result"] != "OK"], [])

    def test_cluster(self) -> None:
        """The plots begin before the view is opened. Backups and certificates are shown, and the header an outage."""
        self.path("backups").mkdir()
        self.start_server(f"--backup-dir={self.path('backups')}", "--backup-every=1h")
        page = self.open_console("--dial-timeout=1s", view="users")
        expect(page.locator(".health")).to_have_text("healthy")
        page.wait_for_event("response", lambda response: response.url.endswith("/health"))
        page.get_by_role("link", name="Health").click()
        plot = page.get_by_role("slider", name="Latency")
        self.assertGreater(int(plot.get_attribute("aria-valuemax") or 0), 0)
        expect(self.protection("Backups")).to_contain_text(
            re.compile("Latest: .* every 1 h.*(backed up|awaiting backup)")
        )
        expect(self.protection("Encryption")).to_contain_text("--encryption-key-file")
        expect(self.protection("Certificates")).to_contain_text(re.compile("valid until .* not renewed"))
        expect(self.protection("Replicas")).to_contain_text("--replica")
        page.get_by_role("link", name="Users").click()
        self.server.kill9()
        expect(page.locator(".health")).to_have_text("unreachable")

    def test_profile(self) -> None:
        """The header names the profile. The title names the members, because most profiles are named after a user."""
        self.start_server(plaintext=True)
        self.tkv("login", self.server.endpoint, "--profile=production")
        page = self.open_console("--profile=production")
        expect(page.locator(".server")).to_have_text("production")
        expect(page.locator(".overview h2")).to_have_text(self.server.name)
