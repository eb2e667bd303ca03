"""Two users share a member with mutual TLS, and each has a prefix."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event

from tests.support.security.pki import issue_user_certificate
from tests.support.servers.cases.console import PASSWORD, ConsoleCase
from tests.support.servers.cases.httpapi import HTTPCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.production import AUTHENTICATION, QUOTAS
from twistedkv.errors import Code
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission

ROOT = ("--user", f"root:{PASSWORD}")


class TenantTests(ConsoleCase, HTTPCase):
    not_preset = (AUTHENTICATION, QUOTAS)

    def setUp(self):
        super().setUp()
        self.start_server()
        self.add_users(
            shop=[Permission(permType=Permission.READWRITE, key=b"shop/", range_end=b"shop0")],
            blog=[Permission(permType=Permission.READWRITE, key=b"blog/", range_end=b"blog0")],
        )

    def run_blog(self, stop):
        """Write and read until ``stop`` is set, and return the status codes."""
        client, codes = self.client(self.server), set()
        client.token = client.call(pb.AuthenticateRequest(name="blog", password=PASSWORD)).message.token
        while not stop.is_set():
            codes |= {
                client.call(request).code for request in (pb.PutRequest(key=b"blog/a"), pb.RangeRequest(key=b"blog/a"))
            }
        return codes

    def fill_the_prefix(self, curl):
        codes = [self.kv.call(pb.PutRequest(key=b"shop/%d" % number)).code for number in range(4)]
        self.assertEqual(codes, [0, 0, 0, Code.RESOURCE_EXHAUSTED])
        self.assertEqual(curl.put("/kv/shop/3", b"").problem, (507, "quota-exceeded"))
        self.call(pb.DeleteRangeRequest(key=b"shop/0"), pb.PutRequest(key=b"shop/3"))

    def exceed_the_rate(self, curl):
        self.tkv(*ROOT, "quota", "set", "--user", "shop", "--writes", "1")
        overwrite = pb.PutRequest(key=b"shop/3")
        until("a call is refused", lambda: self.kv.call(overwrite).code == Code.RESOURCE_EXHAUSTED)
        responses = []
        until(
            "a request is refused", lambda: responses.append(curl.put("/kv/shop/3", b"")) or responses[-1].status > 299
        )
        self.assertEqual((responses[-1].problem, responses[-1].fields["Retry-After"]), ((429, "rate-limited"), "1"))
        pair = issue_user_certificate(self.server.tls.ca.parent, "shop")
        for _ in range(2):  # tkv waits and tries again, with either kind of login
            self.run_command("put", "shop/3", "", ETCDCTL_CERT=str(pair.certificate), ETCDCTL_KEY=str(pair.key))
            self.tkv("--user", f"shop:{PASSWORD}", "put", "shop/3", "")

    def test_exceeded_limits_affect_only_their_user(self):
        """One user fills its prefix and exceeds its rate. No request of the other fails, and there is no alarm."""
        for prefix in ("shop/", "blog/"):
            self.tkv(*ROOT, "quota", "set", prefix, "--keys", "3")
        self.act_as("shop")
        curl, stop = self.curl(self.server, "--oauth2-bearer", self.kv.token), Event()
        with ThreadPoolExecutor(1) as pool:
            blog = pool.submit(self.run_blog, stop)
            try:
                self.fill_the_prefix(curl)
                self.exceed_the_rate(curl)
            finally:
                stop.set()
        self.assertEqual(blog.result(), {0})
        self.assertEqual(self.tkv(*ROOT, "alarm", "list"), "")
        quotas = self.tkv_json(*ROOT, "quota", "list")["quotas"]
        prefixes = {quota["prefix"]: (quota["use"]["keys"], quota["refused"]) for quota in quotas if "prefix" in quota}
        self.assertEqual(prefixes, {"blog/": (1, 0), "shop/": (3, 2)})
