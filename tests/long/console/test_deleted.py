"""A deletion of thousands of revisions is found and brought back. etcd rations such a history, and twistedkv not."""

from typing import ClassVar

from playwright.sync_api import expect

from tests.console.browser import BrowserCase
from tests.support.servers.launchers.processes import Etcd37Process, EtcdProcess, ServerProcess, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb

KEYS = [b"/shop/%d/%04d" % (number // 500, number) for number in range(2500)]


class TwistedkvTests(BrowserCase):
    kind: ClassVar[type[ServerProcess]] = TwistedkvProcess

    def test_key_by_key(self) -> None:
        """A script deletes a folder key by key while another key is written. One entry brings all of it back."""
        self.start_server(kind=self.kind)
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=key)) for key in KEYS]
        self.call(*(pb.TxnRequest(success=puts[first : first + 100]) for first in range(0, len(puts), 100)))
        for key in KEYS:
            self.call(pb.DeleteRangeRequest(key=key), pb.PutRequest(key=b"/other"))
        page = self.open_console()
        page.get_by_role("link", name="Go back in time").click()
        entries = page.locator(".deletions li")
        expect(entries).to_contain_text(["/shop/, 2,500 keys"])
        entries.get_by_role("button").click()
        self.confirm("Restore 2,500 keys")
        expect(entries).to_contain_text(["already restored"])
        found = self.call(pb.RangeRequest(key=b"/shop/", range_end=b"/shop0")).kvs
        self.assertEqual([each.value for each in found], KEYS)


class Etcd35Tests(TwistedkvTests):
    kind = EtcdProcess


class Etcd37Tests(TwistedkvTests):
    kind = Etcd37Process
