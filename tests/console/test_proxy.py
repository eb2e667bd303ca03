"""A member's console behind nginx, which buffers responses unless it is told not to."""

from playwright.sync_api import expect

from tests.console.browser import BrowserCase
from tests.support.servers.cases.console import PASSWORD
from tests.support.servers.launchers.nginx import Nginx
from twistedkv.pb.auth_pb2 import Permission


class ReverseProxyTests(BrowserCase):
    def test_edit_and_live_changes(self) -> None:
        """With only /ui/ and Host forwarded, a user signs in, edits a key, and sees each single change."""
        self.start_server("--enable-ui")
        self.put("config/web", "8080")
        self.add_users(alice=[Permission(permType=Permission.READWRITE, key=b"config/", range_end=b"config0")])
        self.act_as("root")
        location = f"location /ui/ {{ proxy_pass {self.server.endpoint}; proxy_set_header Host $http_host; }}"
        nginx = Nginx(self.directory / "nginx", {"console": location})
        self.addCleanup(nginx.stop)
        nginx.start()
        page = self.open_page(f"http://127.0.0.1:{nginx.ports['console']}/ui/#/keys/config/web")
        self.confirm("Sign in", user="alice", password=PASSWORD)
        self.press("Edit")
        page.get_by_label("New value").fill("8081")
        self.press("Save")
        expect(page.locator(".value")).to_have_text("8081")
        for value in ("8082", "8083"):
            self.put("config/web", value)
            expect(page.locator(".value")).to_have_text(value)
        self.press("Sign out alice")
        expect(page.get_by_label("Password")).to_be_visible()
