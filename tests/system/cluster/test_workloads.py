"""Real clients with the certificates of a platform, at members with --workload-ca-file."""

import json
import os
import re
from base64 import b64encode
from datetime import timedelta
from pathlib import Path

from tests.support.clients.curl import Curl
from tests.support.clients.etcdctl import etcdctl_path
from tests.support.clients.programs import TWISTEDKVCTL, Binary, Ended, run
from tests.support.security.platforms import WEB, PlatformCA, bundle, spire_name
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.command import CommandProcess
from tests.support.servers.launchers.processes import HANG_S, TLSFiles
from tests.support.servers.launchers.production import AUDIT_LOG, AUTHENTICATION
from twistedkv.app.pki.files.directory import CertificateFiles, KeyPairFiles
from twistedkv.client import BlockingClient
from twistedkv.client.transport.renewal import check_file
from twistedkv.errors import Code, KVError
from twistedkv.files.private import replace_file
from twistedkv.protocols.tls.issued import CLIENT_NAME, INVITATION_NAME, PEER_NAME

CONSOLE = ("-H", "X-TwistedKV-Console: 1", "--data")
OTHER = "spiffe://example.org/ns/bank/sa/other"
PUT = json.dumps({"key": b64encode(b"shop/a").decode()})
# One request for each HTTP API and endpoint of the client port.
REQUESTS = {
    "/kv/shop/a": ("-X", "PUT", "--data", "v"),
    "/txn": ("--data", '{"then": [{"op": "put", "key": "shop/a", "value": "v"}]}'),
    "/v3/kv/put": ("--data", PUT),
    "/ui/login": (*CONSOLE, "{}"),
    **dict.fromkeys(("/v2/keys/", "/v2/members", "/health", "/version", "/metrics", "/openapi.json"), ()),
}


class WorkloadTests(ServerCase):
    not_preset = (AUTHENTICATION, AUDIT_LOG)

    def setUp(self) -> None:
        super().setUp()
        self.platform, self.file = PlatformCA.create(), self.directory / "platform.crt"
        self.file.write_bytes(self.platform.pem)
        options = [
            f"--listen-{name}-urls=https://127.0.0.1:@{name[0].upper()}" for name in ("client", "peer", "metrics")
        ]
        options += ["--data-dir=@D", "--client-cert-auth", "--enable-ui", "--audit-log=audit"]
        self.member = CommandProcess(self.directory / "a", [*options, f"--workload-ca-file={self.file}"])
        self.addCleanup(self.member.kill9)
        self.member.start()
        self.own = CertificateFiles.at(self.member.directory / "data" / "pki")
        self.url = f"https://{self.member.address}"
        self.web = self.platform.issue(self.directory / "web")
        self.admin("user", "add", WEB, "--no-password", "--prefix=shop/", "--service=shop")

    def attempt(self, pair: KeyPairFiles, *arguments: str, program=TWISTEDKVCTL) -> Ended:
        flags = [f"--cacert={self.own.ca.certificate}", f"--cert={pair.certificate}", f"--key={pair.key}"]
        return run(
            program, [f"--endpoints={self.url}", *flags, *arguments], {"HOME": str(self.directory)}, self.directory
        )

    def tkv(self, pair: KeyPairFiles, *arguments: str) -> str:
        ended = self.attempt(pair, *arguments)
        self.assertEqual(ended.status, 0, ended.stderr)
        return ended.stdout.decode()

    def admin(self, *arguments: str) -> str:
        return self.tkv(self.own.client, *arguments)

    def enable_authentication(self) -> None:
        for name in ("root", CLIENT_NAME):
            self.admin("user", "add", f"{name}:secret")
            self.admin("user", "grant-role", name, "root")
        self.admin("auth", "enable")

    def curl(self, pair: KeyPairFiles, *options: str, port: int = 0) -> Curl:
        tls = TLSFiles(self.own.ca.certificate, Path(), Path(), pair.certificate, pair.key)
        address = f"https://127.0.0.1:{port or self.member.port}"
        return Curl(address=address, tls=tls, directory=self.directory, add_cleanup=self.addCleanup, options=options)

    def client(self, pair: KeyPairFiles) -> BlockingClient:
        files = {"ca_file": self.own.ca.certificate, "cert_file": pair.certificate, "key_file": pair.key}
        client = BlockingClient(self.url, **{name: str(file) for name, file in files.items()})
        self.addCleanup(client.close)
        return client

    def opened(self, pair: KeyPairFiles) -> set[str]:
        """Which of the requests succeed, with either version of HTTP, and "gRPC". The others must be forbidden."""
        found = set()
        for version in ("--http1.1", "--http2"):
            for path, options in REQUESTS.items():
                response = self.curl(pair, version).get(path, *options)
                self.assertIn(response.status, (200, 201, 204, 403), (path, response.body))
                found |= {path} if response.status != 403 else set()
        try:
            self.client(pair).put("shop/a", "v")
        except KVError as error:
            self.assertEqual(error.code, Code.PERMISSION_DENIED)
            return found
        return {*found, "gRPC"}

    def audited(self) -> set[tuple[str, str, str]]:
        lines = map(json.loads, (self.member.directory / "audit").read_text().splitlines())
        return {(line["user"], line["certificate"], line["result"]) for line in lines if line["method"] == "KV/Put"}

    def test_rights(self) -> None:
        """A workload gets only its own user's rights, and those only while authentication is enabled."""
        self.assertEqual(self.opened(self.web), set())
        self.enable_authentication()
        self.assertEqual(self.opened(self.web), {*REQUESTS, "gRPC"} - {"/v2/keys/", "/v2/members"})
        self.assertEqual(self.curl(self.web).get("/%762/keys/").status, 404)
        self.assertEqual(self.curl(self.web).put("/kv/bank/a").status, 403)
        self.assertEqual(self.curl(self.web, port=self.member.metrics_port).get("/metrics").status, 403)
        self.assertEqual(self.opened(self.platform.issue(self.directory / "other", [OTHER], "CN=root")), set())
        expected = {(WEB, WEB, "OK"), (WEB, WEB, "PERMISSION_DENIED"), ("", OTHER, "PERMISSION_DENIED")}
        until("the audit log has the IDs", lambda: expected <= self.audited())

    def test_common_names(self) -> None:
        """No name in a workload's certificate counts, but those from the cluster's CA do, even beside an ID."""
        self.enable_authentication()
        for name in ("root", CLIENT_NAME, PEER_NAME, INVITATION_NAME):
            pair = self.platform.issue(self.directory / name, subject=f"CN={name},OU=twistedkv user")
            self.assertEqual(json.loads(self.tkv(pair, "whoami", "-w", "json"))["user"], WEB)
            self.assertEqual([self.curl(pair).put(key).status // 100 for key in ("/kv/shop/a", "/kv/bank/a")], [2, 4])
            self.assertEqual(self.curl(pair).get("/v3/auth/user/list", "--data", "{}").status, 403)
            self.assertRaises(ConnectionError, self.curl(pair, port=self.member.peer_port).get, "/version")
        self.assertEqual(self.curl(self.own.peer, port=self.member.peer_port).get("/version").status, 200)
        root = PlatformCA.of(self.own.ca).issue(self.directory / "own", subject="CN=root")
        self.assertEqual(json.loads(self.tkv(root, "whoami", "-w", "json"))["user"], "root")
        self.assertEqual(self.opened(root), {*REQUESTS, "gRPC"})

    def test_passwords(self) -> None:
        self.enable_authentication()
        login = '{"name": "root", "user": "root", "password": "secret"}'
        token = self.curl(self.own.client).get("/v3/auth/authenticate", "--data", login).json()["token"]
        for path, options in (
            ("/v3/auth/authenticate", ("--data", login)),
            ("/ui/login", (*CONSOLE, login)),
            ("/kv/bank/a", ("-u", "root:secret")),
            ("/kv/bank/a", ("-H", f"Authorization: Bearer {token}")),
            ("/v3/kv/put", ("-H", f"Authorization: {token}", "--data", PUT)),
        ):
            self.assertEqual(self.curl(self.web).get(path, *options).status, 403, options)

    def test_without_an_id(self) -> None:
        self.enable_authentication()
        pair = self.platform.issue(self.directory / "nameless", [], "CN=root")
        self.assertRaises(ConnectionError, self.curl(pair).get, "/kv/a")
        self.assertNotEqual(self.attempt(pair, "get", "a").status, 0)
        until("the log says why", lambda: any("SPIFFE ID" in line for line in self.member.warnings()))

    def test_root_role(self) -> None:
        """The role root opens neither the certificates nor the v2 API, not even through the console."""
        self.enable_authentication()
        self.admin("user", "grant-role", WEB, "root")
        self.admin("user", "invite", "ann")
        listed = self.admin("certs", "list")
        for command in ("user invite bob", "member invite b --local", "certs renew --force", "certs revoke ann"):
            self.assertIn(WEB, self.attempt(self.web, *command.split()).stderr.decode())
        self.assertEqual(self.admin("certs", "list"), listed)
        cookie = self.curl(self.web).get("/ui/login", *CONSOLE, "{}").fields["Set-Cookie"].partition(";")[0]
        console = self.curl(self.web, "-H", f"Cookie: {cookie}")
        self.assertEqual(console.get("/ui/session", *CONSOLE, "{}").json()["user"], WEB)
        self.assertEqual(console.get("/ui/v3/kv/put", *CONSOLE, PUT).status, 200)
        self.assertEqual(console.get("/ui/v2", *CONSOLE, '{"key": "/"}').json()["code"], Code.UNIMPLEMENTED)
        self.admin("auth", "disable")
        self.assertEqual(console.get("/ui/v3/kv/put", *CONSOLE, PUT).status, 403)

    def test_streams_end(self) -> None:
        """Deleting the user ends its streams, and so does disabling authentication."""
        self.enable_authentication()
        for command in (("user", "delete", WEB), ("auth", "disable")):
            self.admin("user", "add", WEB, "--no-password", "--prefix=shop/")
            events = self.curl(self.web).stream("/kv/shop/a")
            create = json.dumps({"create_request": json.loads(PUT)})
            gateway = self.curl(self.web).begin("/v3/watch", "--data", create)
            until("the gateway's watch has begun", lambda: "< HTTP/2 200" in gateway.log)  # noqa: B023
            with self.client(self.web).watch("shop/a") as watch:
                self.admin(*command)
                self.admin("put", "shop/a", "later")
                self.assertEqual(self.assertRaises(KVError, next, watch).code, Code.PERMISSION_DENIED)
            until("the streams end", lambda: events.is_over and gateway.is_over)  # noqa: B023
            self.assertEqual(events.changes(), [])

    def test_commands(self) -> None:
        """etcdctl works, quotas apply, and tkv neither renews the certificate nor warns that it expires."""
        self.enable_authentication()
        ended = self.attempt(self.web, "put", "shop/a", "v", program=Binary(Path(etcdctl_path())))
        self.assertEqual((ended.status, ended.stdout), (0, b"OK\n"))
        self.admin("quota", "set", "--user", WEB, "--leases=0")
        self.assertEqual(
            self.assertRaises(KVError, self.client(self.web).lease(60).grant).code, Code.RESOURCE_EXHAUSTED
        )
        self.assertIn(WEB, self.tkv(self.web, "quota", "list"))
        check_file(self.web.certificate).touch()  # as if the directory had had an invited user's certificate
        os.utime(check_file(self.web.certificate), (0, 0))
        self.assertEqual(self.attempt(self.web, "get", "shop/a").stderr, b"")
        self.assertNotIn("expire", self.tkv(self.web, "doctor"))
        self.tkv(self.web, "login", self.url)

    def test_file_of_spire(self) -> None:
        """A member starts before its bundle is written. Its names cause no warning of Python, and doctor follows it."""
        self.enable_authentication()
        self.file.unlink()
        self.member.restart()
        self.assertEqual(self.workload_findings(), ["warning"])
        spire = PlatformCA.create(spire_name())
        pair = PlatformCA.create(spire_name(), spire).issue(self.directory / "web", subject=spire_name())
        replace_file(self.file, bundle(spire.jwk()))
        until("the member admits the workload", lambda: self.curl(pair).begin("/version").exit_status() == 0)
        self.assertEqual(self.workload_findings(), ["ok"])
        self.assertNotIn("UserWarning", self.member.log_since(0))
        for command in (("put", "shop/a", "v"), ("whoami",), ("doctor",), ("certs", "show", str(pair.certificate))):
            self.assertEqual(self.attempt(pair, *command).stderr, b"")
        replace_file(self.file, PlatformCA.create(age=timedelta(days=2), left=timedelta(days=-1)).pem)
        until("doctor finds the expired CA", lambda: self.workload_findings() == ["problem"])

    def workload_findings(self) -> list[str]:
        """The levels of doctor's findings about the workloads' CAs."""
        findings = json.loads(self.attempt(self.own.client, "doctor", "-w", "json").stdout)
        about = (each for each in findings if re.search("^the workloads' CAs|for workloads", each["text"]))
        return [each["level"] for each in about]

    def test_rotation(self) -> None:
        """A program keeps a watch and a lock while its certificate and CA are replaced, and the member restarts."""
        self.enable_authentication()
        client = self.client(self.web)
        with client.watch("shop/a") as watch, client.lock("shop/job", ttl_s=int(HANG_S)) as lock:
            holder = self.admin("get", "shop/job", "--prefix", "--keys-only")
            new = PlatformCA.create("O=Intermediate", root := PlatformCA.create())
            replace_file(self.file, root.pem)
            probe = self.curl(new.issue(self.directory / "probe"))
            until("the member trusts the new CA", lambda: probe.begin("/version").exit_status() == 0)
            new.issue(self.directory / "web")
            self.member.restart()
            self.admin("put", "shop/a", "later")
            self.assertEqual(next(watch).value, b"later")
            self.assertTrue(lock.is_held)
            self.assertEqual(self.admin("get", "shop/job", "--prefix", "--keys-only"), holder)
        self.assertEqual(self.admin("get", "shop/job", "--prefix"), "")
