"""What the tests of folders and of their changes have in common."""

from playwright.sync_api import expect

from tests.console.browser import SharedServerCase
from twistedkv.pb import rpc_pb2 as pb

MARKUP = "<img src=x onerror=alert(1)>"


class FolderCase(SharedServerCase):
    def open_folder(self, prefix, pairs, **settings):
        self.open_with(pairs, **settings)
        self.show_folder(prefix)
        self.names = self.page.get_by_role("region", name="Selection").get_by_role("rowheader")
        self.notice = self.page.locator("#notices")
        self.planned = self.dialog().get_by_role("list", name="Changes").get_by_role("heading")

    def show_folder(self, prefix):
        self.page.evaluate("(prefix) => { location.hash = '#/keys/' + prefix }", prefix)

    def data(self):
        return {each.key.decode(): each.value.decode() for each in self.everything().kvs}

    def everything(self):
        return self.call(pb.RangeRequest(key=b"\0", range_end=b"\0"))

    def finish(self, action, **fields):
        """Confirm a plan, and wait until it has been applied."""
        self.confirm(action, **fields)
        expect(self.dialog()).to_have_count(0)

    def undo(self):
        self.press("Undo")
        expect(self.notice.get_by_role("button", name="Redo")).to_be_visible()

    def choose_file(self, name, content):
        file = {"name": name, "mimeType": "text/plain", "buffer": content.encode()}
        self.dialog().get_by_label("File", exact=True).set_input_files(file)
