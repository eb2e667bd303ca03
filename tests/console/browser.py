"""Opens the console in a real browser."""

import atexit
import tempfile
from asyncio import AbstractEventLoop, _get_running_loop, _set_running_loop
from functools import cache
from pathlib import Path
from shutil import which
from signal import SIGTERM
from typing import Any, ClassVar, Final

from playwright.sync_api import Browser, ConsoleMessage, Error, Locator, Page, expect, sync_playwright

from tests.support.programs import require
from tests.support.servers.cases.console import PASSWORD, ConsoleCase, start_console
from tests.support.servers.launchers.processes import ServerProcess, TLSFiles, TwistedkvProcess
from twistedkv.app.pki.files.directory import KeyPairFiles
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import FROM_KEY

# The first needs a third less CPU time, because it has no windows.
BROWSERS: Final = ("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")
# The suggestions below the address bar are two more pages in each window, and took a third of the CPU time. The others
# are those of Playwright's list that matter here, because Chromium only uses the last list.
UNUSED_FEATURES: Final = (
    "WebUIOmniboxPopup",
    "WebUIOmniboxAimPopup",
    "AvoidUnnecessaryBeforeUnloadCheckSync",
    "DestroyProfileOnBrowserClose",
    "HttpsUpgrades",
    "MediaRouter",
    "NetworkTimeServiceQuerying",
    "OptimizationHints",
    "PaintHolding",
    "PreconnectToSearch",
)
WIDE: Final = (1280, 800)
NARROW: Final = (390, 844)
TIMEOUT_MS: Final = 20_000  # The timeout is long because other tests run at the same time.


@cache
def browser() -> Browser:
    """The browser of this process."""
    path = require(next(filter(which, BROWSERS), BROWSERS[0]), package="chromium-headless-shell")
    expect.set_options(timeout=TIMEOUT_MS)
    playwright = sync_playwright().start()
    atexit.register(playwright.stop)
    options = ["--no-sandbox", f"--disable-features={','.join(UNUSED_FEATURES)}"]  # root has no sandbox
    started = playwright.chromium.launch(executable_path=path, args=options)
    atexit.register(started.close)
    # This runs before the two above. They wait forever unless Playwright's loop is the running one, and each test ends
    # by unsetting it.
    atexit.register(_set_running_loop, _get_running_loop())
    return started


@cache
def shared_page() -> Page:
    """The tab that the tests of this process use one after the other. A new tab costs as much as loading the page.

    Cookies do not leak into other tests: their names contain the port, and no port is used twice.
    """
    return browser().new_context(ignore_https_errors=True).new_page()


@cache
def shared_console() -> tuple[ServerProcess, str]:
    """The server that the tests of this process use one after the other, and the address of its console."""
    scratch = tempfile.TemporaryDirectory(prefix="twistedkv-")
    atexit.register(scratch.cleanup)
    directory = Path(scratch.name)
    server = TwistedkvProcess(directory / "server", TLSFiles.make(directory / "tls"))
    atexit.register(server.kill9)
    server.start()
    console, address = start_console(directory, server)
    atexit.register(console.wait)
    atexit.register(console.send_signal, SIGTERM)
    return server, address


def line_count(element: Locator) -> int:
    """The number of lines on which the text of an element is shown."""
    return int(
        element.evaluate(
            "element => { const range = document.createRange(); range.selectNodeContents(element);"
            " return new Set([...range.getClientRects()].map((each) => each.top)).size; }"
        )
    )


class BrowserCase(ConsoleCase):
    """Tests of the page.

    A test fails if the page logs an error or a warning, as it does when its Content-Security-Policy blocks a request to
    another server. Requests that fail are not errors of the page.
    """

    loop: ClassVar[AbstractEventLoop | None] = None  # Playwright's, which runs until the process ends
    page: Page | None = None  # the latest one that was opened

    def setUp(self) -> None:
        super().setUp()
        _set_running_loop(self.loop)
        self.addCleanup(self._leave_loop)
        self.complaints: list[object] = []
        self.addCleanup(lambda: self.assertEqual(self.complaints, []))

    @staticmethod
    def _leave_loop() -> None:
        """Let other tests in this process run an event loop of their own."""
        BrowserCase.loop = _get_running_loop()
        _set_running_loop(None)

    def open_page(self, address: str, size: tuple[int, int] = WIDE, certificate: KeyPairFiles | None = None) -> Page:
        """Open an address in the shared tab, or in a new one that has a client certificate."""
        if certificate is None:
            page = shared_page()
        else:
            origin = address.partition("/ui/")[0]
            certificates = [{"origin": origin, "certPath": certificate.certificate, "keyPath": certificate.key}]
            page = browser().new_page(ignore_https_errors=True, client_certificates=certificates)
            self.addCleanup(page.close)
        if page is not self.page:
            self._watch(page)
        self.page = page
        page.set_default_timeout(TIMEOUT_MS)
        page.set_viewport_size({"width": size[0], "height": size[1]})
        page.goto(address)
        return page

    def _watch(self, page: Page) -> None:
        """Collect the errors of a page until the end of the test."""

        def check_message(message: ConsoleMessage) -> None:
            if message.type in ("error", "warning") and not message.text.startswith("Failed to load"):
                self.complaints.append(message.text)

        def note_error(error: Error) -> None:
            self.complaints.append(error)

        for event, listener in (("console", check_message), ("pageerror", note_error)):
            page.on(event, listener)
            self.addCleanup(page.remove_listener, event, listener)
        self.addCleanup(page.unroute_all)

    def open_tab(self, address: str) -> Page:
        """Open an address in another tab of the same browser."""
        tab = self.page.context.new_page()
        self.addCleanup(tab.close)
        tab.goto(address)
        return tab

    def open_console(self, *options: str, view: str = "keys", size: tuple[int, int] = WIDE) -> Page:
        """Run ``ui``, and open a view of its page."""
        return self.open_page(f"{self.start_console(*options)}#/{view}", size)

    def return_to(self, page: Page) -> None:
        """Look at a page again, which then reads everything at once that it otherwise reads every few seconds."""
        page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")

    def dialog(self, **fields: str) -> Locator:
        """Fill in the dialog that is open."""
        dialog = self.page.get_by_role("dialog")
        for name, value in fields.items():
            dialog.locator(f"[name={name}]").fill(value)
        return dialog

    def confirm(self, action: str, **fields: str) -> None:
        """Fill in the dialog that is open, and press its button."""
        self.dialog(**fields).get_by_role("button", name=action, exact=True).click()

    def sign_in(self, user: str, password: str = PASSWORD, page: Page | None = None) -> None:
        """Fill in the form of a member's console."""
        dialog = (page or self.page).locator("dialog.login")
        dialog.get_by_label("User").fill(user)
        dialog.get_by_label("Password").fill(password)
        dialog.get_by_label("Password").press("Enter", no_wait_after=True)

    def press(self, button: str) -> None:
        """Click the button whose name contains this text."""
        self.page.get_by_role("button", name=button).click()

    def open_menu(self) -> Locator:
        """Open the menu of the folder that is shown, and return its items."""
        self.press("More actions")
        return self.page.get_by_role("menuitem")

    def choose(self, item: str) -> None:
        """Click the item of the folder's menu whose name contains this text, such as "Export" or "Rename"."""
        self.open_menu().filter(has_text=item).click()

    def open_time_panel(self) -> Locator:
        """Show the slider of the folder, unless it is shown already, and return its panel."""
        button = self.page.get_by_role("button", name="Go back in time")
        if button.get_attribute("aria-expanded") == "false":
            button.click()
        return self.page.get_by_role("group", name="Go back in time")

    def row(self, name: str) -> Locator:
        """The line of a key or level in the tree."""
        return self.page.get_by_role("treeitem").filter(has=self.page.get_by_text(name, exact=True))

    def card(self, name: str) -> Locator:
        """What the page shows of a member."""
        return self.page.locator(".member").filter(has=self.page.get_by_role("heading", name=name))


class SharedServerCase(BrowserCase):
    """Tests that only change keys and leases. Each begins without any, and without a history."""

    def setUp(self) -> None:
        super().setUp()
        server, self.address = shared_console()
        if not server.running:
            server.start()  # a test has failed after it had stopped the server
        self.use(server)
        leases = self.call(pb.LeaseLeasesRequest()).leases
        self.call(*(pb.LeaseRevokeRequest(ID=each.ID) for each in leases), pb.PutRequest(key=b"new revision"))
        revision = self.call(pb.DeleteRangeRequest(key=FROM_KEY, range_end=FROM_KEY)).header.revision
        self.call(pb.CompactionRequest(revision=revision))

    def open_with(self, pairs: dict[str, str | bytes], **settings: Any) -> None:
        """Put keys, and open the console."""
        values = [each if isinstance(each, bytes) else each.encode() for each in pairs.values()]
        puts = [pb.PutRequest(key=key.encode(), value=value) for key, value in zip(pairs, values, strict=True)]
        for first in range(0, len(puts), 100):
            self.call(pb.TxnRequest(success=[pb.RequestOp(request_put=each) for each in puts[first : first + 100]]))
        self.open_page(self.address, **settings)

    def delete(self, key: str) -> None:
        self.assertEqual(self.call(pb.DeleteRangeRequest(key=key.encode())).deleted, 1)

    def value_of(self, key: str) -> str:
        """The value that a key has in the cluster."""
        return self.call(pb.RangeRequest(key=key.encode())).kvs[0].value.decode()
