"""Takes pictures of the console, with the keys of a small shop. trial runs this module only if it is named.

``make pictures`` renews those of the manual. To look at all views after a change of the styles, run
``trial tests.console.pictures.AllViews``, which writes to ``build/pictures/``.
"""

import json
import subprocess
from pathlib import Path
from time import monotonic
from typing import Final

from playwright.sync_api import expect

from tests.console.browser import NARROW, WIDE, BrowserCase
from tests.support.clients.v2 import V2Connection, V2Request
from tests.support.programs import require
from tests.support.servers.cases.console import PASSWORD
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission

ROOT: Final = Path(__file__).resolve().parents[2]
SETTLE_MS: Final = 1000  # The wait for sizes, times and other details that arrive after the text that a view waits for.
PLOTTED_S: Final = 120  # The load runs this long, so that the cluster's plots have something to show.
PROGRAMS: Final = ("auth", "billing", "checkout", "gateway", "mailer", "search")
DATABASE: Final = "/config/production/billing/database"
FEATURES: Final = {
    "apple_pay": "false",
    "banner": "Free shipping on all orders over 50 euros, until the end of the month. Returns are free for 30 days.",
    "bulk_export": "true",
    "checkout": '{"steps": ["cart", "address", "payment"], "guests": true, "currency": "EUR", "max_items": 100}',
    "dark_mode": "true",
    "express_checkout": "false",
    "gift_cards": "true",
    "live_chat": "true",
    "loyalty_points": "false",
    "new_search": "true",
    "one_click_reorder": "true",
    "recommendations": "on",
    "rollout_percent": "25",
    "same_day_delivery": "off",
    "wish_lists": "true",
}
LATER_FEATURES: Final = {
    "checkout": FEATURES["checkout"].replace("100", "20"),
    "dark_mode": "false",
    "rollout_percent": "50",
    "voice_search": "false",
}


def settings_of(stage: str, program: str) -> dict[str, str]:
    """The keys of one program in production or staging."""
    is_live = stage == "production"
    pool = {"min": 2, "max": 80 if is_live else 10}
    database = {"host": f"db-{program}.internal", "port": 5432, "pool": pool, "user": program, "tls": True}
    values = {
        "database": json.dumps(database, indent=2),
        "db_password": f"example-{stage}",
        "log_level": "info" if is_live else "debug",
        "rate_limit": "500",
        "request_timeout_ms": "2500",
        "settings.yaml": f"name: {program}\nworkers: 4\nretry:\n  attempts: 3\n  pause_ms: 200\n",
    }
    return {f"/config/{stage}/{program}/{name}": value for name, value in values.items()}


class ShopCase(BrowserCase):
    past: int  # a revision before the latest changes of the features

    def fill(self) -> None:
        """Write the shop's keys, with a history in which the features change now and then."""
        for stage in ("production", "staging"):
            for program in PROGRAMS:
                self.put_all(settings_of(stage, program))
            if stage == "production":
                self.put_all({f"/features/{name}": value for name, value in FEATURES.items()})
        for number, service in enumerate(("web", "web", "web", "billing", "billing", "search"), start=1):
            address = f"10.0.0.{number}:8080"
            self.grant(0x694D7A3C5E10 + number, [f"services/{service}/{address}"], json.dumps({"Addr": address}))
        for lease in (0x694D7A3C5F01, 0x694D7A3C5F02):
            self.grant(lease, [f"/locks/invoices/{lease:x}"])
        self.past = self.call(pb.DeleteRangeRequest(key=b"nothing")).header.revision
        for name, value in LATER_FEATURES.items():
            for done in range(6):
                self.put("/jobs/reindex", f"{done} of 5 parts")
            self.put(f"/features/{name}", value)
        self.call(pb.DeleteRangeRequest(key=b"/features/live_chat"))
        self.put_all({"/config/production/gateway/rate_limit": "800", "motd": "Deployments are frozen on Friday."})

    def show(self, path: str, text: str) -> None:
        """Go to an address, and wait for a text of its view."""
        self.page.evaluate("path => { location.hash = `#/${path}` }", path)
        expect(self.page.get_by_role("main")).to_contain_text(text)

    def settle(self) -> None:
        self.page.mouse.move(0, 0)
        self.page.wait_for_timeout(SETTLE_MS)


class Manual(ShopCase):
    """The pictures in docs/images."""

    def save(self, name: str) -> None:
        """Save the page with 256 colours, which takes a third of the space."""
        pngquant = require("pngquant", package="pngquant")
        self.settle()
        target = ROOT / "docs" / "images" / f"console-{name}.png"
        command = [pngquant, "--nofs", "--strip", "--force", "--output", str(target), "-"]
        subprocess.run(command, input=self.page.screenshot(), check=True)

    def test_keys(self) -> None:
        self.start_server(plaintext=True)
        self.fill()
        page = self.open_console()
        self.show("keys", "motd")
        self.save("overview")

        self.show("keys//features/", "wish_lists")
        page.get_by_role("switch", name="express_checkout").click()
        page.get_by_label("Value of /features/rollout_percent").fill("75")
        self.save("folder")
        page.get_by_role("button", name="Discard", exact=True).click()

        self.show(f"keys//features/?{self.past}", "deleted since")
        page.get_by_label("Select /features/live_chat").check()
        self.save("time")

        page.emulate_media(color_scheme="dark")
        self.addCleanup(page.emulate_media, color_scheme="light")
        self.show(f"keys/{DATABASE}", "db-billing")
        self.press("Edit")
        page.get_by_label("New value").fill(settings_of("production", "billing")[DATABASE].replace("5432", "5433"))
        self.save("editor")

    def test_cluster(self) -> None:
        cluster = self.cluster_of(*[TwistedkvProcess] * 3)
        cluster.start()
        self.use(cluster.leader())
        self.fill()
        page = self.open_console(view="cluster", size=(1280, 960))
        end = monotonic() + PLOTTED_S
        while monotonic() < end:
            self.put("/jobs/reindex", "running")
            page.wait_for_timeout(200)
        self.save("cluster")


class AllViews(ShopCase):
    """Each view on a wide and a narrow screen, light and dark."""

    def save(self, name: str) -> None:
        self.settle()
        for screen, (width, height) in (("narrow", NARROW), ("wide", WIDE)):
            self.page.set_viewport_size({"width": width, "height": height})
            for theme in ("dark", "light"):
                self.page.emulate_media(color_scheme=theme)
                self.page.screenshot(path=ROOT / "build" / "pictures" / f"{name}-{screen}-{theme}.png")

    def test_views(self) -> None:
        self.start_server("--enable-ui", plaintext=True)
        self.fill()
        connection = V2Connection(self.server)
        self.addCleanup(connection.close)
        connection.ask(V2Request("PUT", b"/v2/keys/network?value=10.1.0.0/16"))
        page = self.open_console()
        for name, path, text in (
            ("overview", "keys", "motd"),
            ("all", "keys/%", "Recently deleted"),
            ("past", f"keys//features/?{self.past}", "deleted since"),
            ("empty", "keys//nothing/", "no keys"),
            ("key", f"keys/{DATABASE}", "db-billing"),
            ("changes", "changes", "motd"),
            ("services", "services", "10.0.0.1"),
            ("cluster", "cluster", "Raft index"),
            ("leases", "coordination", "invoices"),
            ("v2", "v2//network", "10.1.0.0"),
            ("folder", "keys//features/", "wish_lists"),
        ):
            self.show(path, text)
            self.save(name)
        self.open_menu()
        self.save("menu")
        self.show("keys//config/production/", "auth/database")
        self.press("Compare")
        self.save("compare")
        self.show("keys//features/checkout", "max_items")
        page.get_by_role("tab", name="History").click()
        self.save("history")

        self.add_users(alice=[Permission(key=b"/config/", range_end=b"/config0")])
        self.open_console("--user", f"root:{PASSWORD}", view="users")
        self.show("users", "alice")
        self.save("users")
        self.open_page(f"{self.server.endpoint}/ui/")
        expect(self.dialog()).to_be_visible()
        self.save("login")
