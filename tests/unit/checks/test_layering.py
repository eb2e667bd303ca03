"""The rules of the layout: imports go down, pure packages touch nothing, and the tiers of tests stay apart."""

import ast
import re
from collections import Counter
from functools import cache
from graphlib import CycleError, TopologicalSorter

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT

# The layers of a package, from the lowest to the highest. A module imports from its own layer and from those before it.
# The modules and folders of a package that are not listed are above those that are, and may import each other.
# So may those that are joined by "+".
ORDER = {
    "twistedkv": "errors text files scheduling gocompat pb config raft storage "
    "plugins state protocols client keyspace agent server quotas admin api console app setup cli embed testing",
    "twistedkv.storage": "optional volumes backend checksums keyring columns interfaces urls paging previous lookups "
    "origins changes mvcc wal sql mysql postgresql",
    "twistedkv.agent": "errors messages retries reads listening nodes http dns supervisor templates environment "
    "servicefile registration",
    "twistedkv.agent.dns": "wire hosts answers responder udp service",
    "twistedkv.agent.http": "blocking replies connections consul catalog service",
    "twistedkv.client": "methods greenlets transport awaitable asyncioreactor loopthread config kv "
    "concurrency discovery",
    "twistedkv.server": "ids waiters clusterclock metrics auth integrity versions watch persistence bootstrap "
    "etcdfiles snapshot core parts backup peersite lease leadership member builder membership diagnosis tasks",
    "twistedkv.app": "hints tree freeports data+platform+pki+repair+restore member service process",
    "twistedkv.cli": "options encoding command failures output terminal arguments files signals memberoptions manual "
    "session+connections+completion+keyspace+kv+services+quotas+v2+diagnosis+admin membership curl",
    "twistedkv.app.pki": "files cluster",
    "twistedkv.app.pki.files": "clockrange signing crosssigning directory authority issuing options clock",
    "twistedkv.app.pki.cluster": "records rotation ownfiles trust peers clients owncertificates rotator reconciler "
    "invitations revocation service joining builder",
}
PURE = (
    "errors scheduling.fairness scheduling.slices gocompat pb raft state storage.mvcc protocols.http protocols.http1 "
    "protocols.http2 protocols.grpc"
)
_IMPURE = {"twisted", "sqlalchemy", "ssl", "OpenSSL", "os", "time", "socket", "threading", "random"}
# The packages in tests/support that use processes.
_WITH_PROCESSES = ("servers", "clients", "etcd", "comparison", "load", "released")
_IMPORT = re.compile(r"^ *((?:from [\w.]+ )?import (?:\([^)]*\)|[\w.,* ]+(?= *(?:#|$))))", re.MULTILINE)


@cache
def imports(package):
    """The imports of each module, also those in functions and for type checking; ``from a import b`` as ``a.b``."""
    found = {}
    for path in sorted((ROOT / package).rglob("*.py")):
        name = ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        found[name] = set()
        for statement in _IMPORT.findall(path.read_text()):  # parsing whole modules would take seconds
            try:
                (node,) = ast.parse(statement).body
            except SyntaxError:  # a line of a docstring that begins with "import"
                continue
            prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            found[name] |= {prefix + alias.name for alias in node.names}
    return found


@cache
def graph(package):
    """The modules of a package that each of its modules imports."""
    modules = imports(package)
    return {
        name: {each if each in modules else each.rpartition(".")[0] for each in names} & modules.keys() - {name}
        for name, names in modules.items()
    }


def reached(package, layers):
    """The modules in ``layers``, and all modules of the package that they import, directly or not."""
    found = [name for name in graph(package) if within(name, *layers)]
    for name in found:
        found += graph(package)[name].difference(found)
    return found


def within(name, *packages):
    return any(f"{name}.".startswith(f"{package}.") for package in packages)


def rank(name, package):
    layers, layer = ORDER[package].split(), name.removeprefix(f"{package}.").partition(".")[0]
    return next((index for index, names in enumerate(layers) if layer in names.split("+")), len(layers))


class ProductTests(SynchronousTestCase):
    def test_imports_go_down(self):
        """No layer imports from a higher one."""
        up = [
            f"{name} imports {other}"
            for name, others in graph("twistedkv").items()
            for other in others
            for package in ORDER
            if name.startswith(f"{package}.") and other.startswith(f"{package}.")
            if rank(other, package) > rank(name, package)
        ]
        self.assertEqual(up, [])

    def test_pure_packages_touch_nothing(self):
        """Pure packages reach no module for clock, disk, network, threads or chance, except the type ``Random``."""
        impure = [
            f"{name} imports {other}"
            for name in reached("twistedkv", [f"twistedkv.{layer}" for layer in PURE.split()])
            for other in imports("twistedkv")[name]
            if other.partition(".")[0] in _IMPURE and other != "random.Random"
        ]
        self.assertEqual(impure, [])

    def test_agent_does_not_import_click(self):
        """Only the command line parses options; the agent reaches click neither directly nor through other modules."""
        importing = [
            name
            for name in reached("twistedkv", ["twistedkv.agent"])
            if any(within(other, "click") for other in imports("twistedkv")[name])
        ]
        self.assertEqual(importing, [])

    def test_member_does_not_import_the_client(self):
        """The packages that serve requests reach the client library neither directly nor through other modules."""
        serving = reached("twistedkv", ["twistedkv.server", "twistedkv.quotas", "twistedkv.api"])
        self.assertEqual([name for name in serving if within(name, "twistedkv.client")], [])

    def test_no_circles(self):
        """No module imports itself through others."""
        self.assertGreater(sum(map(len, graph("twistedkv").values())), 1000)
        try:
            TopologicalSorter(graph("twistedkv")).prepare()
        except CycleError as error:
            self.fail(" is imported by ".join(error.args[1]))

    def test_class_names_are_unique(self):
        """A search for the name of a class finds one definition."""
        sources = [path.read_text() for path in (ROOT / "twistedkv").rglob("*.py")]
        counts = Counter(name for source in sources for name in re.findall(r"^class ([A-Z]\w*)", source, re.MULTILINE))
        self.assertEqual([name for name, count in counts.items() if count > 1], [])

    def test_unit_tests_mirror_the_packages(self):
        """Each folder of the unit tests is named after a package, except those that test the whole project."""
        unit = ROOT / "tests" / "unit"
        folders = {path.parent.relative_to(unit) for path in unit.rglob("test_*.py")}
        self.assertEqual(
            {str(path) for path in folders if not (ROOT / "twistedkv" / path).is_dir()}, {"checks", "fuzz"}
        )


class TierTests(SynchronousTestCase):
    def test_nothing_imports_a_test_module(self):
        """What tests share is in modules that have no tests."""
        importing = [
            f"{name} imports {other}"
            for package in ("tests", "bench", "tools")
            for name, others in imports(package).items()
            for other in others
            if other.startswith("tests.") and ".test_" in other
        ]
        self.assertEqual(importing, [])

    def test_unit_tests_start_no_servers(self):
        """The unit tests and the simulation do not import the support for servers and other programs."""
        forbidden = ["tests.support.programs", *(f"tests.support.{layer}" for layer in _WITH_PROCESSES)]
        reaching = [
            f"{name} imports {other}"
            for name, others in graph("tests").items()
            for other in others
            if within(name, "tests.unit", "tests.simulation") and within(other, *forbidden)
        ]
        self.assertEqual(reaching, [])

    def test_only_long_tests_run_earlier_releases(self):
        """Only ``make test-long`` installs them, because that needs the repository's history."""
        tests = [name for name in graph("tests") if ".test_" in name and not within(name, "tests.long")]
        users = {name for name, others in graph("tests").items() if "tests.support.released.program" in others}
        users.remove("tests.support.released.make")  # It starts one only when it is run as a program.
        self.assertEqual(users.intersection(reached("tests", tests)), set())
