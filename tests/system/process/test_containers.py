"""The image and the Compose files in contrib start working members."""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Callable
from functools import wraps
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests import ROOT
from tests.support.security.pki import ensure_certificates
from tests.support.servers.faults.network import Machine, can_create_namespaces, run_in_new_network
from tests.support.servers.launchers.cluster import start_together, until
from tests.support.servers.launchers.container import (
    DATA,
    Container,
    as_user,
    compose_services,
    image_variables,
    instructions,
)
from twistedkv import __version__
from twistedkv.config.load import load_config
from twistedkv.config.sources import ConfigError


class ImageDefaultsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.volume = Path(self.mktemp()).absolute()
        self.volume.mkdir()
        self.addCleanup(os.chdir, Path.cwd())
        os.chdir(self.volume)

    def data_dir(self, flags: dict[str, str], **variables: str) -> Path:
        defaults = {name: text.replace(DATA, str(self.volume)) for name, text in image_variables().items()}
        return load_config(flags, defaults | variables).data_dir.absolute()

    def test_options(self) -> None:
        """An option does not change the data directory, unless it names another one."""
        Path("etcd.yml").write_text("data-dir: /c")
        self.assertEqual(self.data_dir({"enable-ui": "true"}), self.volume)
        self.assertEqual(self.data_dir({"data-dir": "/a"}), Path("/a"))
        self.assertEqual(self.data_dir({}, ETCD_DATA_DIR="/b"), Path("/b"))
        self.assertEqual(self.data_dir({"config-file": "etcd.yml"}), Path("/c"))

    def test_earlier_image(self) -> None:
        """The directory that an earlier image has used is found. If there are two, the user has to choose."""
        Path("a.twistedkv").mkdir()
        self.assertEqual(self.data_dir({"name": "a"}), self.volume / "a.twistedkv")
        Path("lock").touch()
        self.assertRaises(ConfigError, self.data_dir, {"name": "a"})

    def test_variable_that_was_overridden(self) -> None:
        """An earlier image without arguments ignored ETCD_DATA_DIR, so the data is in the volume."""
        Path("lock").touch()
        self.assertEqual(self.data_dir({}), self.volume)
        self.assertRaises(ConfigError, self.data_dir, {}, ETCD_DATA_DIR="other")
        self.assertEqual(self.data_dir({"data-dir": "other"}), self.volume / "other")


class LastingTests(SynchronousTestCase):
    """Settings whose effect needs a reboot or a Docker engine."""

    def test_members_in_compose(self) -> None:
        """Each member comes back after a reboot, and only this machine can reach its port."""
        services = compose_services("compose.yaml") | compose_services("compose-cluster.yaml")
        del services["ca"]
        for service in services.values():
            self.assertIn(service["restart"], ("always", "unless-stopped"))
            self.assertEqual([port.split(":")[0] for port in service["ports"]], ["127.0.0.1"])

    def test_only_a_new_installation_deletes_history(self) -> None:
        """The instructions in a Compose file enable the compaction threshold. Updating the file does not."""
        for name, service in (("compose.yaml", "twistedkv"), ("compose-cluster.yaml", "kv1")):
            written = dict(re.findall(r"echo (\w+)=(\w+) >> contrib/\.env", (ROOT / "contrib" / name).read_text()))
            self.assertIn("--auto-compaction-threshold=80", compose_services(name, **written)[service]["command"])
            self.assertIn("--auto-compaction-threshold=0", compose_services(name)[service]["command"])

    def test_build_context(self) -> None:
        """Only listed files go into the build: those of the package and its build hook, but no data directory."""
        first, *rules = (line for line in (ROOT / ".dockerignore").read_text().splitlines() if line[:1] != "#")
        allowed = {rule[1:] for rule in rules if rule.startswith("!")}
        self.assertEqual(first, "*")
        self.assertLessEqual({"LICENSE", "docs", "man", "pyproject.toml", "tap", "twistedkv"}, allowed)
        self.assertEqual(allowed & {"certs", "data", "data-cluster"}, set())
        wheel = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["build"]["targets"]["wheel"]
        self.assertIn(wheel["hooks"]["custom"]["path"], allowed)

    def test_stages(self) -> None:
        """The modules are compiled for the Python and the libc that run them, so both tags name the same releases."""
        build, final = (line.split()[0] for line in instructions("FROM"))
        self.assertRegex(final, r"^python:3\.\d+-slim-[a-z]+$")
        self.assertEqual(build, final.replace("-slim", ""))


def in_new_network(test: Callable[[ContainerTests], None]) -> Callable[[ContainerTests], None]:
    """Run a test in a process that can create containers."""

    @wraps(test)
    def run(self: ContainerTests) -> None:
        reads = [*as_user("1234"), "test", "-r", __file__, "-a", "-x", sys.executable]
        if not can_create_namespaces() or subprocess.run(reads, check=False).returncode:
            raise SkipTest("this needs root, and a checkout that other users can read")
        run_in_new_network(_run, test.__name__)

    return run


def _run(name: str) -> None:
    case = ContainerTests(name)
    case.directory, case.containers = Path(mkdtemp()), []
    try:
        getattr(ContainerTests, name).__wrapped__(case)
    finally:
        for container in case.containers:
            container.kill9()
        shutil.rmtree(case.directory)


class ContainerTests(SynchronousTestCase):
    directory: Path
    containers: list[Container]

    def container(self, name: str = "kv", **service: Any) -> Container:
        machine = Machine(len(self.containers) + 1)
        self.containers.append(Container(self.directory / name, machine, {"volumes": [f"{name}:{DATA}"], **service}))
        return self.containers[-1]

    def run_client(self, script: str, *arguments: str) -> str:
        done = self.container("shop", user="4321", command=["sh", "-ec", script, "sh", *arguments]).run_to_end()
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    @in_new_network
    def test_commands(self) -> None:
        """Options go to the server, and other arguments are a command."""
        for command in (["--version"], ["twistedkv", "--version"], ["tkv", "version"]):
            self.assertIn(__version__, self.container(user="1234", command=command).run_to_end().stdout)

    @in_new_network
    def test_any_user(self) -> None:
        """An unknown user starts a member without warnings. It is healthy with authentication, and stops on SIGTERM."""
        member = self.container(user="1234:1234")
        member.start()
        member.tkv("user", "add", "root:secret")
        member.tkv("auth", "enable")
        self.assertEqual(member.health(), 0)
        self.assertEqual([path for path in member.volume("kv").iterdir() if path.stat().st_mode & 0o077], [])
        self.assertEqual(member.stop(), 0)
        self.assertNotIn("#warn]", member.log_since())

    @in_new_network
    def test_volume_of_another_user(self) -> None:
        """A volume of the default user is private. Another user is refused with both UIDs, and changes nothing."""
        member = self.container(command=["--name=a"])
        member.start()
        member.tkv("put", "greeting", "hello")
        member.stop()
        self.assertEqual(member.volume("kv").stat().st_mode & 0o777, 0o700)
        self.assertRegex(self.container(user="1234").run_to_end().stderr, "UID 1000.*UID 1234")
        member.start()
        self.assertEqual(member.tkv("get", "greeting"), "greeting\nhello\n")

    @in_new_network
    def test_directory_of_root(self) -> None:
        """A volume of root is refused with both UIDs. With the group and mode of a pod's fsGroup, it is accepted."""
        member = self.container(user="1000:1000")
        os.chown(member.volume("kv"), 0, 1000)
        member.volume("kv").chmod(0o755)
        self.assertRegex(member.run_to_end().stderr, "UID 0.*UID 1000")
        member.volume("kv").chmod(0o2775)
        member.start()
        self.assertNotIn("#warn]", member.log_since())

    @in_new_network
    def test_health_with_other_options(self) -> None:
        """The health check follows the member's port, scheme and certificates, from flags, variables or a file."""
        plain = self.container("plain", command=["--listen-client-urls=http://0.0.0.0:4001"])
        own = self.container("own", user="0", environment={"TWISTEDKV_CONFIG_FILE": "kv.toml"})
        files = ensure_certificates(own.volume("own") / "issuer")
        shutil.copy(files.peer.certificate, own.volume("own") / "tls.crt")
        shutil.copy(files.peer.key, own.volume("own") / "tls.key")
        (own.volume("own") / "kv.toml").write_text(
            'listen-client-urls = "https://0.0.0.0:4002"\ntrusted-ca-file = "issuer/ca.crt"\n'
            'cert-file = "tls.crt"\nkey-file = "tls.key"\n'
        )
        start_together([plain, own])
        self.assertEqual((plain.health(), own.health()), (0, 0))

    @in_new_network
    def test_compose(self) -> None:
        """The Compose file starts one member, and another service logs in with an invitation."""
        member = self.container("twistedkv", **compose_services("compose.yaml")["twistedkv"])
        member.start()
        token = member.tkv("user", "invite", "shop").split()[-1]
        self.run_client("tkv login $1 --endpoints=https://twistedkv:2379; tkv put greeting hello", token)
        self.assertEqual(member.tkv("get", "greeting"), "greeting\nhello\n")

    @in_new_network
    def test_compose_cluster(self) -> None:
        """Three members serve a client, replace a lost volume, are unhealthy without a quorum, and start again."""
        services = compose_services("compose-cluster.yaml")
        authority, *members = (self.container(name, **service) for name, service in services.items())
        first, second, third = members
        self.assertEqual(authority.run_to_end().returncode, 0)
        start_together(members)
        self.assertNotIn("anyone who can reach", first.log_since())  # the metrics port serves no keys
        first.tkv("certs", "adopt")
        self.run_client("tkv login $1; tkv put greeting hello", first.tkv("user", "invite", "shop").split()[-1])

        third.stop()
        shutil.rmtree(third.volume("kv3"))
        third = self.container("kv3", **services["kv3"])
        third.spawn()
        until("the empty member waits", lambda: "had data" in third.log_since())
        until("the member is removed", lambda: bool(first.tkv("member", "remove", "kv3")))
        third.execute("sh", "-c", "cat > /tmp/invitation", text=first.tkv("member", "invite", "kv3"))
        third.wait_until_ready()

        second.stop()
        third.stop()
        until("the last member is unhealthy", lambda: first.health() == 1)
        first.stop()
        self.assertEqual(authority.run_to_end().returncode, 0)
        start_together([first, second, third])
        self.assertEqual(third.tkv("get", "greeting"), "greeting\nhello\n")
