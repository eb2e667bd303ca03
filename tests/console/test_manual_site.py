"""The site of the manual, which ``make docs`` has built, in a browser."""

import re
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

from playwright.sync_api import expect

from tests import ROOT
from tests.console.browser import NARROW, BrowserCase
from tools.site import pages
from twistedkv import __version__

_SITE = ROOT / "build" / "site"
# Text that is left of Markdown which GitHub understands, but the generator does not
_UNRENDERED = re.compile(r"```|\| --- \||\]\(|\*\*\w|\s- \w+ .*\n- ")
_PROSE = """() => {
    const article = document.querySelector("article").cloneNode(true);
    article.querySelectorAll("code").forEach((each) => each.remove());
    return article.textContent;
}"""
_SCROLLING_TABLES = """() => [...document.querySelectorAll("article table")]
    .filter((each) => each.scrollWidth > each.clientWidth + 1 || each.getBoundingClientRect().right > innerWidth)
    .map((each) => each.rows[0].textContent)"""
_WIDE_TABLES = """() => [...document.querySelectorAll("article table")]
    .filter((each) => each.scrollWidth > document.querySelector("article").clientWidth + 1)
    .map((each) => each.rows[0].textContent)"""
_AFTER_THE_NAME = "getComputedStyle(document.querySelector('.md-header__topic .md-ellipsis'), '::after').content"


def _address(source):
    return source.relative_to(ROOT).with_suffix(".html").as_posix().replace("README", "index")


class _QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, *arguments):
        pass


class SiteTests(BrowserCase):
    def setUp(self):
        super().setUp()
        self.assertTrue(_SITE.is_dir(), "run make docs first")
        server = ThreadingHTTPServer(("127.0.0.1", 0), partial(_QuietHandler, directory=_SITE))
        Thread(target=server.serve_forever).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        self.site = f"http://127.0.0.1:{server.server_port}/"

    def test_pages_on_a_phone(self):
        """Each page fits the width, is rendered completely, shows its pictures, and loads nothing from elsewhere."""
        for source in pages():
            name = _address(source)
            page = self.open_page(self.site + name, NARROW)
            self.assertLessEqual(page.evaluate("document.documentElement.scrollWidth"), NARROW[0], name)
            self.assertEqual(page.evaluate(_SCROLLING_TABLES), [], name)
            self.assertEqual(_UNRENDERED.findall(page.evaluate(_PROSE)), [], name)
            self.assertTrue(page.evaluate("[...document.images].every((each) => each.naturalWidth)"), name)
            loaded = page.evaluate("performance.getEntriesByType('resource').map((each) => each.name)")
            self.assertEqual([url for url in loaded if not url.startswith(self.site)], [], name)

    def test_pages_on_a_laptop(self):
        """No table is wider than the column of text, and the header has the version."""
        for source in pages():
            page = self.open_page(self.site + _address(source), (1366, 768))
            self.assertEqual(page.evaluate(_WIDE_TABLES), [], source.name)
        self.assertIn(__version__, page.evaluate(_AFTER_THE_NAME))

    def test_search(self):
        """A word leads to the section that has it."""
        page = self.open_page(self.site)
        page.get_by_role("button", name="Search").click()
        page.get_by_placeholder("Search").fill("fencing token")
        expect(page.locator("a[href*='concepts.html'][href$='#locks-and-elections']:visible").first).to_be_visible()
