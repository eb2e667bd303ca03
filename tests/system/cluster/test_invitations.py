"""Members and clients that join with a token, and whose certificates are renewed and revoked."""

import asyncio
import json
import os
import shutil
import signal
import ssl
import subprocess
import sys
import time
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, closing
from datetime import UTC, datetime, timedelta
from functools import partial
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any
from unittest import SkipTest

from cryptography import x509
from twisted.logger import globalLogPublisher

from tests import ROOT
from tests.support.clients.programs import TWISTD, TWISTEDKVCTL, Ended, run
from tests.support.manual.documentation import blocks
from tests.support.security.encryption import MARKER, NEW, OLD, files_with, write_keys
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.faults.network import Machine, can_create_namespaces, run_in_new_network
from tests.support.servers.launchers import production
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.command import CommandProcess
from tests.support.servers.launchers.processes import HANG_S, EtcdProcess, ServerFailed, TwistedkvProcess, free_ports
from tests.support.servers.launchers.production import AUTHENTICATION, BACKUPS
from twistedkv.app.main import run as run_member
from twistedkv.app.pki.files.directory import CertificateFiles, own_key, read_certificate
from twistedkv.app.pki.files.signing import Issuer
from twistedkv.client import BlockingClient, Client, ConnectError, Instance
from twistedkv.client.transport.renewal import check_file
from twistedkv.config.invitations import InvitationToken
from twistedkv.protocols.tls.issued import DER, PEM

READY = "ready to serve client requests"
REVOKED_S = 5.0  # The manual promises that a revocation takes effect within this time.
URLS = ("--listen-client-urls=https://127.0.0.1:@C", "--listen-peer-urls=https://127.0.0.1:@P")


class Member(CommandProcess):
    ready_text = READY

    @property
    def pki(self) -> Path:
        return self.directory / "data" / "pki"


def _die_at_new_step() -> None:
    """Run a member, and kill it before it saves a file or logs a step of its join for the first time."""
    steps = Path("steps").absolute()
    steps.touch()

    def reach(step: str) -> None:
        if step not in steps.read_text().splitlines():
            steps.write_text(f"{steps.read_text()}{step}\n")
            os.kill(os.getpid(), signal.SIGKILL)

    def observe(event: Any) -> None:
        if event.get("log_namespace", "").endswith(".joining"):
            reach(event["log_format"])

    sys.addaudithook(lambda event, arguments: reach(Path(arguments[1]).name) if event == "os.rename" else None)
    globalLogPublisher.addObserver(observe)  # type: ignore[arg-type]
    run_member()


class DyingMember(Member):
    program = staticmethod(_die_at_new_step)


def _environment(home: Path) -> dict[str, str]:
    others = ("ETCD", "TWISTEDKV", "XDG_CONFIG_HOME")
    usual = {name: text for name, text in os.environ.items() if not name.startswith(others)}
    return {**usual, "HOME": str(home), "PYTHONPATH": os.pathsep.join([str(ROOT), str(ROOT / "tap")])}


def _flags(pki: Path) -> list[str]:
    return [f"--cacert={pki}/ca.crt", f"--cert={pki}/client.crt", f"--key={pki}/client.key"]


class _Case(ServerCase):
    def member(self, name: str, *options: str, kind: type[Member] = Member, **variables: str) -> Member:
        """A member that is not started yet."""
        member = kind(self.directory / name, ["--data-dir=@D", *URLS, *options], variables)
        self.addCleanup(member.kill9)
        return member

    def found(self, *options: str, name: str = "a") -> Member:
        """Start the first member, to which :meth:`admin` talks."""
        self.first = self.member(name, f"--name={name}", *options)
        self.first.start()
        return self.first

    def attempt(self, *arguments: str, **variables: str) -> Ended:
        return run(TWISTEDKVCTL, arguments, {**_environment(self.directory), **variables}, self.directory)

    def tkv(self, *arguments: str, **variables: str) -> str:
        ended = self.attempt(*arguments, **variables)
        self.assertEqual(ended.status, 0, ended.stderr)
        return ended.stdout.decode()

    def admin(self, *arguments: str) -> str:
        return self.tkv(f"--endpoints=https://{self.first.address}", *_flags(self.first.pki), *arguments)

    def invite(self, name: str, *options: str) -> list[str]:
        """The arguments in the printed line."""
        return self.admin("member", "invite", name, "--local", *options).split()[1:]

    def login(self, user: str) -> Path:
        """Invite a user, and return the directory with its files."""
        self.tkv(*self.admin("user", "invite", user).split()[1:], f"--directory={user}")
        return self.directory / user

    def learners(self) -> dict[str, bool]:
        """Whether each member is a learner."""
        members = json.loads(self.admin("member", "list", "-w", "json"))["members"]
        return {each.get("name", ""): each.get("isLearner", False) for each in members}

    def issuer(self) -> Issuer:
        ca = CertificateFiles.at(self.first.pki).ca
        return Issuer(read_certificate(ca), own_key(ca))

    def assert_fails(self, ended: Ended, fact: str) -> None:
        self.assertNotEqual(ended.status, 0)
        self.assertRegex(ended.stderr.decode(), rf"\AError: [^\n]*{fact}[^\n]*\n(Hint: .*\n)?\Z")

    def assert_secret(self, token: str, *output: bytes) -> None:
        """Neither the output nor any file in the test's directory has the token or its key."""
        secret = InvitationToken.read(token).invitation.secret
        contents = [*output, *(each.read_bytes() for each in self.directory.rglob("*") if each.is_file())]
        for form in (token[-50:].encode(), secret, secret.hex().encode(), b64encode(secret)):
            self.assertFalse(any(form in each for each in contents))


class JoinTests(_Case):
    def test_killed_at_each_step(self) -> None:
        """The same line finishes a join that was interrupted at every step, and adds only one member."""
        self.leave_out(BACKUPS)  # saving one would count as a step
        self.found()
        joiner = self.member("b", *self.invite("b"), kind=DyingMember)
        for _ in range(40):
            try:
                joiner.start()
                break
            except ServerFailed as error:
                self.assertIn("exit status -9", str(error))
        self.assertEqual(self.learners(), {"a": False, "b": False})
        steps = (joiner.directory / "steps").read_text()
        for step in ("peer.key", "server.crt", "ca.crt", "joined.json", "promoted"):
            self.assertIn(step, steps)

    def test_new_invitation_after_interruption(self) -> None:
        """A member that has lost the cluster's response can also finish with another invitation."""
        self.found()
        (line := self.directory / "line").write_text(self.invite("b")[1])
        joiner = self.member("b", f"--join={line}", kind=DyingMember)
        while "" not in self.learners():
            self.assertEqual(joiner.run_to_end().returncode, -signal.SIGKILL)
        line.write_text(self.invite("b")[1])
        self.patch(joiner, "program", run_member)
        joiner.start()
        self.assertEqual(self.learners(), {"a": False, "b": False})

    def test_two_at_once(self) -> None:
        """Two members join at the same time, although the cluster allows one learner and requires authentication."""
        self.leave_out(AUTHENTICATION)
        self.found("--log-level=debug", "--audit-log=audit")
        self.admin("user", "add", "root:secret")
        self.admin("auth", "enable")
        tokens = [self.invite(name, "--user=root:secret")[1] for name in "bc"]
        b = self.member("b", f"--join={tokens[0]}", "--log-level=debug", "--audit-log=audit")
        c = self.member("c", TWISTEDKV_JOIN=tokens[1])
        for step in (b.spawn, c.spawn, b.wait_until_ready, c.wait_until_ready):
            step()
        self.assertEqual(self.admin("member", "list", "--user=root:secret").count(", false"), 3)
        for token in tokens:
            self.assert_secret(token)

    def test_replica(self) -> None:
        """A replica whose line is in a file serves clients. It votes only after an explicit --replica=false."""
        self.found()
        line = self.directory / "line"
        line.write_text(self.admin("member", "invite", "r", "--local", "--replica"))
        replica = self.member("r", f"--join={line}")
        replica.start()
        replica.restart()
        self.tkv(f"--endpoints=https://{replica.address}", *_flags(replica.pki), "put", "k", "v")
        self.assertEqual(self.learners(), {"a": False, "r@replica": True})
        line.write_text(line.read_text().replace("--replica", ""))
        (replica.pki / "replica").unlink()  # the token alone has to do
        replica.restart()
        self.assertEqual(self.learners(), {"a": False, "r": True})
        replica.stop()
        self.member("r", f"--join={line}", "--replica=false").start()
        self.assertEqual(self.learners(), {"a": False, "r": False})

    def test_survivor_recovers_with_its_usual_options(self) -> None:
        """An invited member rebuilds the cluster with --join and --force-new-cluster, and can then invite others."""
        self.found()
        line = self.invite("b")
        (member := self.member("b", *line)).start()
        self.admin("put", "k", "v")
        self.first.kill9()
        member.kill9()
        (forced := self.member("b", *line, "--force-new-cluster")).start()
        forced.stop()
        self.first = self.member("b", *line)
        self.first.start()
        self.member("c", *self.invite("c")).start()
        self.assertEqual(self.learners(), {"b": False, "c": False})
        self.assertEqual(self.admin("get", "k"), "k\nv\n")

    def test_new_address(self) -> None:
        """A second member moves. It remembers the address, and the first one forwards keepalives to it."""
        self.found()
        line = self.invite("b")
        for host in ("127.0.0.2", "127.0.0.3"):
            urls = [each.replace("127.0.0.1", host) for each in URLS]
            member = Member(self.directory / "b", ["--data-dir=@D", *line, f"--address={host}", *urls])
            self.addCleanup(member.kill9)
            member.start()
            if host == "127.0.0.2":
                member.stop()
        (moved,) = [each for each in self.admin("member", "list").splitlines() if ", b, " in each]
        self.assertIn(f"https://127.0.0.3:{member.peer_port}", moved)
        self.assertEqual(json.loads((member.pki / "joined.json").read_text())["address"], "127.0.0.3")
        # A slow restart causes an election, which either member can win.
        endpoints = f"--endpoints=https://{self.first.address},https://127.0.0.3:{member.port}"
        self.tkv(endpoints, *_flags(self.first.pki), "move-leader", moved.partition(",")[0])
        self.admin("lease", "keep-alive", "--once", self.admin("lease", "grant", "600").split()[1])

    def test_bad_tokens(self) -> None:
        """A token that is used, expired, cut off, foreign or of the other kind gets one line, without the token."""
        stranger = self.found(name="x")
        foreign = [self.invite("b")[1], self.admin("user", "invite", "ann").split()[2]]
        stranger.kill9()
        self.found()
        used = [self.invite("b")[1], self.admin("user", "invite", "ann").split()[2]]
        self.member("b", "--join", used[0]).start()
        self.tkv("login", used[1], "--directory=ann")

        def changed(token: str, expired: bool) -> str:
            invitation = InvitationToken.read(token).invitation
            invitation.endpoints[:] = [f"https://{self.first.address}"]
            if expired:
                key, hour = x509.load_der_x509_certificate(invitation.certificate).public_key(), timedelta(hours=1)
                invitation.certificate = self.issuer().invite(key, datetime.now(UTC) - hour, hour).public_bytes(DER)
            return InvitationToken(invitation).text

        for fact, (member, user) in {
            "already used": used,
            "expired": [changed(each, expired=True) for each in used],
            "cut off": [each[:-3] for each in used],
            "another cluster": [changed(each, expired=False) for each in foreign],
            "invitation of a": used[::-1],
        }.items():
            refused = self.member("c", "--join", member).run_to_end()
            self.assertEqual(refused.returncode, 2)
            self.assertRegex(refused.stderr, rf"\A(\d{{4}}-.*\n)*twistedkv: .*{fact}.*\n\Z")  # after the log
            self.assert_fails(ended := self.attempt("login", user, "--directory=again", "--profile=again"), fact)
            for token in used:
                self.assert_secret(token, (refused.stdout + refused.stderr).encode(), ended.stderr)
        self.tkv(*self.admin("user", "invite", "bob").split()[1:], "--directory=again")  # the failures do not block it
        self.assert_fails(self.attempt(*self.admin("user", "invite", "eve").split()[1:], "--directory=ann"), "already")

    def test_misplaced_token(self) -> None:
        """No program repeats a token that it gets in the wrong place."""
        self.found()
        token = self.invite("b")[1]
        admin = (f"--endpoints=https://{self.first.address}", *_flags(self.first.pki))
        for program, *arguments in (
            (TWISTEDKVCTL, token),
            (TWISTEDKVCTL, "--debug", "login", token),
            (TWISTEDKVCTL, "--debug", *admin, "member", "invite", token),
            (TWISTEDKVCTL, *admin, "member", "remove", token),
            (TWISTEDKVCTL, *admin, "certs", "revoke", token),
            (TWISTD, "-n", "twistedkv", token),
            (TWISTD, "-n", "twistedkv", "--join", token, "--standby"),
        ):
            ended = run(program, arguments, _environment(self.directory), self.directory)  # type: ignore[arg-type]
            self.assertNotEqual(ended.status, 0)
            self.assert_secret(token, ended.stdout, ended.stderr)

    def test_other_authorities(self) -> None:
        """etcd, and a member with the user's own certificates, say why the commands do not apply."""
        etcd, own = self.start(EtcdProcess, TwistedkvProcess)
        own.peer_tls = own.tls
        own.restart()
        for server, fact in ((etcd, "etcd"), (own, "--cert-file")):
            assert server.tls
            flags = (f"--endpoints={server.endpoint}", *_flags(server.tls.ca.parent))
            for command in ("member invite b", "user invite u", "certs list", "certs revoke u", "certs renew"):
                self.assert_fails(self.attempt(*flags, *command.split()), fact)


class EncryptionTests(_Case):
    not_preset = production.ALL

    def setUp(self) -> None:
        super().setUp()
        self.found(write_keys(self.directory / "keys", OLD), "--audit-log=audit", "--enable-v2=false")
        self.admin("put", "k", MARKER.decode())

    def assert_refused(self, member: Member) -> None:
        ended = member.run_to_end()
        self.assertEqual(ended.returncode, 2)
        self.assertIn("--encryption-key-file", ended.stderr.splitlines()[-1])

    def test_invited(self) -> None:
        """Without the key, neither the members nor the invitation change. The key need not be the file's first one."""
        ended = self.attempt(
            f"--endpoints=https://{self.first.address}", *_flags(self.first.pki), "member", "invite", "b", "--local"
        )
        listed = [line.split()[0] for line in ended.stderr.decode().splitlines() if line.startswith(" ")]
        self.assertEqual(listed, ["--encryption-key-file", "--audit-log", "--enable-v2=false"])
        line = ended.stdout.decode().split()[1:]
        self.assert_refused(self.member("plain", *line))
        self.assert_refused(self.member("b", *line, write_keys(self.directory / "other", NEW)))
        self.assertEqual(self.learners(), {"a": False})
        member = self.member("b", *line, write_keys(self.directory / "rotated", NEW, OLD))
        member.start()
        self.assertEqual(self.learners(), {"a": False, "b": False})
        member.stop()
        self.assert_refused(self.member("b", *line))
        self.assertEqual(files_with(self.directory, MARKER), [])

    def test_added(self) -> None:
        """A member that is started with etcdctl's settings gets no data without a key."""
        url = f"https://127.0.0.1:{free_ports(1)[0]}"
        printed = self.admin("member", "add", "b", f"--peer-urls={url}", "--learner")
        variables = dict(each.replace('"', "").split("=", 1) for each in printed.splitlines()[2:])
        plain = self.member("b", f"--listen-peer-urls={url}", **variables)
        self.tkv("certs", "create", str(plain.pki), f"--ca={self.first.pki}")
        self.assert_refused(plain)
        other = self.member("b", f"--listen-peer-urls={url}", write_keys(self.directory / "other", NEW), **variables)
        other.start()
        self.assertIn("--encryption-key-file", "".join(other.warnings()))
        self.assertEqual(files_with(self.directory, MARKER), [])


class AddressTests(_Case):
    def test_replaced_at_another_address(self) -> None:
        """The new member takes the place that was added for it, although that has the old member's URL."""
        self.found()
        members = [self.member(name, *self.invite(name)) for name in "bc"]
        for member in members:
            member.start()
        members[1].kill9()
        admin = (f"--endpoints=https://{self.first.address}", *_flags(self.first.pki))
        ended = self.attempt(*admin, "member", "replace", "c", "--timeout=0s")
        self.assertNotRegex(ended.stderr.decode(), "ETCD_|tkv1")
        printed = ended.stdout.decode()
        self.assertRegex(printed, r"\Atwistedkv --join tkv1.*\n\Z")
        (token,) = [word for word in printed.split() if word.startswith("tkv1")]
        (place,) = [each for each in self.admin("member", "list").splitlines() if "unstarted" in each]
        (new := self.member("new", f"--join={token}")).start()
        self.assertEqual(self.learners(), {"a": False, "b": False, "c": False})
        expected = f"{place.partition(',')[0]}, started, c, https://127.0.0.1:{new.peer_port},"
        self.assertIn(expected, self.admin("member", "list"))

    def test_lost_address(self) -> None:
        """The error names the option that the user has set, and not only those that follow from it."""
        ended = Member(self.directory / "a", ["--data-dir=@D", "--address=192.0.2.9"]).run_to_end()
        self.assertIn("--address", ended.stderr.splitlines()[-1])

    def test_clone(self) -> None:
        """A copy of a member stops while the original runs, and takes its place when that has stopped."""
        self.found()
        line = self.invite("b")
        (original := self.member("b", *line)).start()
        original.stop()
        clone = self.member("clone", *line)
        shutil.copytree(original.directory / "data", clone.directory / "data")
        original.start()
        before = self.admin("member", "list")
        ended = clone.run_to_end()
        self.assertEqual(ended.returncode, 2)
        self.assertIn(f"127.0.0.1:{original.peer_port}", ended.stderr.splitlines()[-1])
        self.admin("put", "k", "v")  # needs both members
        self.assertEqual(self.admin("member", "list"), before)
        original.stop()
        shutil.rmtree(clone.directory / "data")
        shutil.move(original.directory / "data", clone.directory / "data")
        clone.start()
        self.assertIn(f"b, https://127.0.0.1:{clone.peer_port}", self.admin("member", "list"))

    def test_login_through_a_proxy(self) -> None:
        """The advertised URL is unreachable. The proxy is given by --endpoints, or is in the token."""
        self.leave_out(AUTHENTICATION)
        self.found(f"--advertise-client-urls=https://127.0.0.1:{free_ports(1)[0]}")
        proxy = f"https://{self.first.address}"
        self.tkv(f"--endpoints={proxy}", "--no-auto-sync", *self.admin("user", "invite", "ann").split()[1:])
        self.tkv("--profile=ann", "put", "k", "v")
        token = InvitationToken.read(self.admin("user", "invite", "bob"))
        token.invitation.proxies.append(proxy)  # the command leaves out those on loopback
        self.tkv("login", token.text)
        self.tkv("--profile=bob", "put", "k", "v")
        token = InvitationToken.read(self.invite("b")[1])
        token.invitation.proxies.append(proxy)
        self.member("b", f"--join={token.text}").start()

    def test_login_with_other_endpoints(self) -> None:
        """If a variable names an address at which the cluster is not, the token's own addresses are used and saved."""
        self.leave_out(AUTHENTICATION)
        self.found()
        login = self.admin("user", "invite", "ann").split()[1:]
        self.tkv(*login, TWISTEDKVCTL_ENDPOINTS=f"https://127.0.0.1:{free_ports(1)[0]}")
        self.tkv("put", "k", "v")


class ClientTests(_Case):
    not_preset = (AUTHENTICATION,)

    def test_login(self) -> None:
        """A token in an argument, a file or a variable leaves a profile whose certificate names its user."""
        self.found("--audit-log=audit", "--log-level=debug")
        self.admin("user", "add", "root:secret")
        lines = {name: self.admin("user", "invite", name) for name in ("root", "ann", "bob")}
        (self.directory / "line").write_text(lines["ann"], "utf-16")
        ended = self.attempt("--debug", *lines["root"].split()[1:])
        self.tkv("login", "./line")
        self.tkv("login", TWISTEDKVCTL_INVITATION=lines["bob"])
        for command in ("role add w", "role grant-permission w readwrite k", "user grant-role ann w", "auth enable"):
            self.tkv("--profile=root", *command.split())
        self.tkv("--profile=ann", "put", "k", "v")
        self.assert_fails(self.attempt("put", "k", "v"), "permission denied")
        self.assertIn("bob", self.tkv("whoami"))
        self.assert_fails(self.attempt("--profile=ann", "user", "invite", "root"), "(administrator|denied)")
        self.assertRegex(self.tkv("--profile=root", "certs", "list"), r"ann\W+client\W+\w{8}.*valid")
        self.assert_secret(lines["root"].split()[2], ended.stdout, ended.stderr)

    def test_invited_root(self) -> None:
        """An invitation for root is enough to enable authentication, unlike a revoked one or a certificate."""
        self.found()
        self.admin("user", "invite", "root")
        self.admin("certs", "revoke", "root")
        self.tkv("certs", "create", "made", f"--ca={self.first.pki}", "--user=root")  # identifies no user
        made = ("--cacert=made/ca.crt", "--cert=made/root.crt", "--key=made/root.key")
        self.assert_fails(self.attempt(f"--endpoints=https://{self.first.address}", *made, "auth", "enable"), "root")
        line = self.admin("user", "invite", "root")
        self.admin("auth", "enable")
        self.tkv(*line.split()[1:])
        self.assertEqual(self.tkv("user", "list").split(), ["root"])

    def test_teams(self) -> None:
        """A team can use its keys and services without a single refusal, and a second team can only find them."""
        self.found("--audit-log=audit")
        self.login("root")
        self.tkv("auth", "enable")
        for name in ("shop", "shopping"):
            line = self.tkv("user", "invite", name, f"--prefix=teams/{name}", f"--service={name}")
            self.tkv(*line.split()[1:], f"--directory={name}", "--keep-default")
        self.assertIn("root", self.tkv("whoami"))
        shop, other = partial(self.tkv, "--profile=shop"), partial(self.attempt, "--profile=shopping")
        shop("put", "teams/shop/web/size", "1")
        shop("lock", "teams/shop/migration", "true")
        shop("service", "register", "shop", "127.0.0.1:81", f"--check=tcp://{self.first.address}", "--", "true")
        for folder, size in (("teams/shop/", "2"), ("teams/shop/web/", "3")):
            # The program changes its own setting, and ends once it has been restarted with the new value.
            put = f"{sys.executable} -m twistedkv.cli --profile=shop put teams/shop/web/size {size}"
            program = f'[ "$SIZE$WEB_SIZE" = {size} ] || {{ {put}; exec sleep 600; }}'
            shop("run", f"--env={folder}", "--on-change=restart", "--", "sh", "-c", program)
        files = {"ca_file": "ca.crt", "cert_file": "client.crt", "key_file": "client.key"}
        files = {argument: self.directory / "shop" / name for argument, name in files.items()}
        with (
            BlockingClient(f"https://{self.first.address}", **files) as kv,
            kv.register(Instance("shop", "127.0.0.1:80"), check=lambda: True),
            kv.lock("teams/shop/migration"),
            kv.leading("teams/shop/scheduler"),
        ):
            self.assertEqual(len(kv.mirror("teams/shop/web/")), 1)
            until("the instance is registered", lambda: b":80" in other("service", "list").stdout)
            self.assertEqual(len(kv.catalog().instances("shopping")), 0)
            (self.directory / "in").write_text('{{ service("shop")[0].address }} {{ key("teams/shopping/a", "b") }}')
            self.tkv("--profile=shopping", "render", "in", "out")
            self.assertEqual((self.directory / "out").read_text(), "127.0.0.1:80 b")
            shop("service", "disable", "shop", "127.0.0.1:80")
            shop("service", "enable", "shop", "127.0.0.1:80")
            shop("put", "teams/shop/end", "")
            audit = self.first.directory / "audit"
            until("the audit log is written", lambda: "teams/shop/end" in audit.read_text())
            entries = [json.loads(line) for line in audit.read_text().splitlines()]
            self.assertEqual(
                [each for each in entries if each["user"].startswith("shop") and each["result"] != "OK"], []
            )
            for command in (
                *("get teams/shop/web/size", "put teams/shop/a b", "lock service-restarts/teams.shop true"),
                *("service register shop 127.0.0.1:82", "service disable shop 127.0.0.1:80"),
            ):
                self.assertIn(b"permission denied", other(*command.split()).stderr, command)

    def test_login_at_second_cluster_replaces_nothing(self) -> None:
        """A login at a second cluster replaces neither the profile nor the files of the first.

        The token stays usable after the refusal.
        """
        first = self.found()
        self.login("shop")
        files = self.login("shop-again")
        self.tkv(*self.admin("user", "invite", "shop").split()[1:])  # the same cluster
        before = {each: each.read_bytes() for each in files.iterdir()}
        self.found(name="second")
        login = self.admin("user", "invite", "shop").split()[1:]
        self.assert_fails(self.attempt(*login), "--profile")
        self.assert_fails(self.attempt(*login, "--profile=two", f"--directory={files}"), "--directory")
        by_url = ("login", f"https://{self.first.address}", *_flags(self.first.pki), "--profile=shop")
        self.assert_fails(self.attempt(*by_url), "--profile")
        self.tkv(*login, "--profile=two")
        self.assertEqual({each: each.read_bytes() for each in files.iterdir()}, before)
        profiles = {each["name"]: each["endpoints"] for each in json.loads(self.tkv("profile", "list", "-w", "json"))}
        self.assertEqual(profiles["shop"], f"https://{first.address}")
        self.assertEqual(profiles["two"], f"https://{self.first.address}")

    def age(self, files: Path) -> x509.Certificate:
        """Give a client a certificate that is due, and that nobody has asked about lately."""
        pair = CertificateFiles.at(files).client
        now = read_certificate(pair)
        old = self.issuer().issue(now.subject, now.public_key(), datetime.now(UTC) - timedelta(days=300))
        pair.certificate.write_bytes(old.public_bytes(PEM))
        os.utime(check_file(pair.certificate), (0, 0))
        return old

    def test_doctor_names_expiring_clients(self) -> None:
        """Doctor warns about a connected client that uses an old copy of a certificate that has been renewed."""
        self.found()
        copy = CertificateFiles.at(shutil.copytree(self.login("shop"), self.directory / "copy")).client
        old = read_certificate(copy)
        old = self.issuer().issue(old.subject, old.public_key(), datetime.now(UTC) - timedelta(days=360))
        copy.certificate.write_bytes(old.public_bytes(PEM))
        self.assertNotIn("shop", self.admin("doctor"))
        self.assertTrue(_is_served(self.connect(self.first.port, self.directory / "copy")))
        self.assertRegex(self.admin("doctor"), "warning .*shop.* expires in [45] days")

    def test_renewal(self) -> None:
        """Commands and both Python clients renew a certificate that is due, and their calls do not notice."""
        url, files = f"https://{self.found().address}", self.login("shop")
        pair = CertificateFiles.at(files).client
        tls: Any = {"ca_file": files / "ca.crt", "cert_file": pair.certificate, "key_file": pair.key}

        def values() -> Iterator[bytes]:
            """Values to write until the renewal is over, and a little longer."""
            end_s = time.monotonic() + HANG_S
            while not check_file(pair.certificate).stat().st_mtime and time.monotonic() < end_s:
                yield os.urandom(8)
            yield from (b"%d" % number for number in range(20))

        def blocking() -> None:
            with BlockingClient(url, **tls) as kv, kv.watch("k") as changes:
                for value in values():
                    kv.put("k", value)
                    self.assertEqual(next(changes).value, value)

        async def awaiting() -> None:
            async with Client(url, **tls) as kv, kv.watch("k") as changes:
                each_change = aiter(changes)
                for value in values():
                    await kv.put("k", value)
                    self.assertEqual((await anext(each_change)).value, value)

        with BlockingClient(url, **tls) as kv:
            for number in range(20):  # so that a snapshot takes longer than a renewal
                kv.put(f"large/{number}", bytes(1_000_000))
        for name, use in {
            "blocking": blocking,
            "asyncio": lambda: asyncio.run(awaiting()),
            "put": lambda: self.tkv("put", "k", "v"),
            "health": lambda: self.tkv("endpoint", "health"),
            "curl": lambda: self.tkv("curl", "--fail", "/kv/k"),
            "timer": lambda: self.tkv("certs", "renew"),
            "snapshot": lambda: self.tkv("snapshot", "save", "backup", "--encryption-key-file="),
        }.items():
            old = self.age(files)
            use()
            self.assertGreater(read_certificate(pair).not_valid_after_utc, old.not_valid_after_utc, name)
        new = read_certificate(pair)
        self.tkv("certs", "renew")
        self.assertEqual(read_certificate(pair), new)
        self.tkv("certs", "renew", "--force")
        self.assertNotEqual(read_certificate(pair), new)

    def connect(self, port: int, files: Path, name: str = "client") -> HTTPSConnection:
        context = ssl.create_default_context(cafile=files / "ca.crt")
        context.load_cert_chain(files / f"{name}.crt", files / f"{name}.key")
        connection = HTTPSConnection("127.0.0.1", port, context=context, timeout=HANG_S)
        self.addCleanup(connection.close)
        return connection

    def test_revocation(self) -> None:
        """All members shut out a revoked client and a removed member, also a member that was down at that time."""
        a = self.found("--max-learners=2")
        b, c = (self.member(name, *self.invite(name)) for name in "bc")
        gone = self.member("gone", *self.invite("gone", "--replica"))  # so that a quorum remains
        for member in (gone, b, c):
            member.start()
        shop, other = self.login("shop"), self.login("other")

        def doors(member: Member) -> list[HTTPSConnection]:
            clients = [self.connect(member.port, each) for each in (shop, gone.pki)]
            return [*clients, self.connect(member.peer_port, gone.pki, "peer")]

        opened = [*doors(a), *doors(b)]
        self.assertTrue(all(map(_is_served, opened)))
        c.kill9()
        gone.kill9()
        self.admin("certs", "revoke", "shop")
        self.admin("member", "remove", "gone")
        until("the open connections are closed", lambda: not any(map(_is_served, opened)), REVOKED_S)
        c.start()
        for member in (c, a, b):
            self.assertEqual([_is_served(each) for each in doors(member)], [False] * 3)
            self.assertTrue(_is_served(self.connect(member.port, other)))
        self.assertRegex(self.admin("certs", "list"), "shop.*revoked")
        self.assert_fails(self.attempt("--profile=shop", "get", "k"), "was revoked")
        ended = gone.run_to_end()
        self.assertEqual(ended.returncode, 0)
        self.assertRegex(ended.stderr, r"(?m)^twistedkv: .*permanently removed")

    def test_revoking_own_and_deleting(self) -> None:
        """A member's client.crt revokes itself, and a deleted user's watch and commands are told why they end."""
        url, files = f"https://{self.found().address}", self.login("shop")
        leaked = shutil.copytree(self.first.pki, self.directory / "leaked")
        self.admin("certs", "revoke", str(leaked / "client.crt"))
        self.assert_fails(self.attempt(f"--endpoints={url}", *_flags(leaked), "get", "k"), "was revoked")
        tls: Any = {"ca_file": files / "ca.crt", "cert_file": files / "client.crt", "key_file": files / "client.key"}

        async def watch() -> None:
            async with Client(url, **tls) as kv, kv.watch("k") as changes:
                each_change = aiter(changes)
                await kv.put("k", "v")
                await anext(each_change)
                self.admin("user", "delete", "shop")
                await anext(each_change)

        error = self.assertRaises(ConnectError, asyncio.run, asyncio.wait_for(watch(), HANG_S))
        self.assertIn("was revoked", error.text)
        self.assert_fails(self.attempt("--profile=shop", "watch", "k"), "was revoked")


def _is_served(connection: HTTPSConnection) -> bool:
    try:
        connection.request("GET", "/version")
        with closing(connection.getresponse()) as response:
            return bool(response.read()) and response.status == 200
    except OSError, HTTPException:
        connection.close()
        return False


class AddingTests(_Case):
    """``member add`` and ``member settings`` in a cluster with its own CA."""

    def add(self, *arguments: str) -> tuple[Member, Ended]:
        """The member of the printed line, with a client port of its own, and the command's output."""
        ended = self.attempt(f"--endpoints=https://{self.first.address}", *_flags(self.first.pki), "member", *arguments)
        self.assertEqual(ended.status, 0, ended.stderr)
        (line,) = [each for each in ended.stderr.decode().splitlines() if each.startswith("twistedkv --join")]
        return self.member(arguments[1], *line.split()[1:], URLS[0]), ended

    def peer_url(self) -> str:
        return f"--peer-urls=https://127.0.0.1:{free_ports(1)[0]}"

    def test_voters_and_a_learner(self) -> None:
        """The printed line starts each kind of member, and the single member keeps its quorum meanwhile."""
        self.found()
        _, ended = self.add("add", "b", self.peer_url())
        self.assertRegex(ended.stdout.decode(), r"\AMember +\w+ added to cluster +\w+\n\n(ETCD_.*\n){4}\Z")
        self.admin("put", "k", "v")
        self.add("settings", "b")[0].start()
        for name in "cd":
            until("the member is added", partial(self.is_added, name), HANG_S)
            self.add("settings", name)[0].start()
        self.assertEqual(self.learners(), {"a": False, "b": False, "c": False, "d": True})

    def is_added(self, name: str) -> bool:
        options = ["member", "add", name, self.peer_url(), *(["--learner"] if name == "d" else [])]
        return self.attempt(f"--endpoints=https://{self.first.address}", *_flags(self.first.pki), *options).status == 0

    def test_certificates_made_by_hand(self) -> None:
        """The second member gets its vote also if it is started with etcdctl's settings."""
        self.found()
        url = self.peer_url()
        _, ended = self.add("add", "b", url)
        variables = dict(each.replace('"', "").split("=", 1) for each in ended.stdout.decode().splitlines()[2:])
        second = self.member("b", url.replace("--", "--listen-"), **variables)
        self.tkv("certs", "create", str(second.pki), f"--ca={self.first.pki}")
        second.start()
        until("b votes", lambda: self.learners() == {"a": False, "b": False}, HANG_S)

    def test_only_on_loopback(self) -> None:
        """A single member does not give up its quorum for one that could not reach it, or has no TLS."""
        self.found()
        for url, remedy in (("https://192.0.2.2:2380", "--address"), ("http://127.0.0.1:1", "https://")):
            command = ("member", "add", "b", f"--peer-urls={url}")
            self.assert_fails(self.attempt(f"--endpoints=https://{self.first.address}", *command), remedy)
        self.assertEqual(self.learners(), {"a": False})


class MachineTests(ServerCase):
    def test_manual(self) -> None:
        """The manual's commands make a cluster of three machines, also if the first began on loopback."""
        if not can_create_namespaces():
            raise SkipTest("only root can create network namespaces")
        refusal, members = run_in_new_network(_follow_manual, self.directory)
        self.assertIn("--address", refusal)
        for number, name in enumerate("abc", 1):
            self.assertIn(f"{name}, https://10.98.{number}.2:2380, https://10.98.{number}.2:2379, false", members)


def _follow_manual(directory: Path) -> tuple[str, str]:
    """Returns what a member on loopback says to an invitation, and the final members."""
    start, invite = [each.code for each in blocks((ROOT / "docs" / "cluster.md").read_text())][:2]
    invite = invite.splitlines()[0].removeprefix("$ ")
    machines = {name: Machine(number) for number, name in enumerate("abc", 1)}

    def options(name: str) -> dict[str, Any]:
        (home := directory / name).mkdir(exist_ok=True)
        path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
        return {"cwd": home, "env": {**_environment(home), "PATH": path}, "stdin": subprocess.DEVNULL, "text": True}

    def command(name: str, line: str) -> subprocess.CompletedProcess[str]:
        return machines[name].run(subprocess.run, line.split(), capture_output=True, timeout=HANG_S, **options(name))

    def serve(name: str, line: str) -> subprocess.Popen[Any]:
        with (log := directory / f"{name}.log").open("w") as file:
            process = machines[name].run(subprocess.Popen, line.split(), stdout=file, stderr=file, **options(name))
        stack.enter_context(process)
        stack.callback(process.kill)
        until(f"{name} is ready", lambda: READY in log.read_text() or process.poll() is not None, HANG_S)
        assert process.returncode is None, log.read_text()
        return process

    with ExitStack() as stack:
        local = serve("a", start.partition("--address")[0])
        refusal = command("a", invite).stderr
        local.terminate()
        local.wait(HANG_S)
        serve("a", start.replace("10.0.0.1", machines["a"].address))
        for name in "bc":
            serve(name, command("a", invite.replace(" b", f" {name}")).stdout)
        return refusal, command("c", "tkv member list").stdout
