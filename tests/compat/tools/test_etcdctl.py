"""etcdctl prints the same with twistedkv as with etcd, command by command."""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from tests.support.clients.etcdctl import EtcdctlCommand, run_built
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import EtcdProcess, TwistedkvProcess
from tests.support.servers.launchers.production import AUTHENTICATION


def _commands(*lines: str) -> list[EtcdctlCommand]:
    return [EtcdctlCommand(tuple(line.split())) for line in lines]


def _in_formats(line: str, formats: Sequence[str] = ("simple", "json", "fields")) -> list[EtcdctlCommand]:
    return _commands(*(f"{line} -w {each}" for each in formats))


_EVERY_FORMAT = ("simple", "json", "fields", "table")

PUT = [
    *_commands("put foo bar", "put foo baz --prev-kv", "put foo --ignore-value", "put nokey --ignore-value"),
    EtcdctlCommand(("put", "stdin"), "from stdin"),
    EtcdctlCommand(("put", "empty", "")),
    EtcdctlCommand(("put", "binary", "\x01\u00e9\n")),
    *_commands("put foo bar --ignore-lease", "put foo x --lease=1234", "put foo"),
    *_in_formats("put foo more --prev-kv"),
    *_commands("put foo x -w table", "put foo x --hex --prev-kv"),
    *_commands(*(f"put list/{n} {n * 5 % 7}" for n in range(7))),  # no two alike: etcd's sort is not stable
    *_commands("put list/3 again", "put list/0 anew"),
]
GET = [
    *_in_formats("get foo", ("simple", "json", "fields", "table", "protobuf")),
    *_in_formats("get missing"),
    *_in_formats("get list/ --prefix"),
    *_commands("get list/ --prefix --limit 2", "get list/ --prefix --limit 2 -w fields", "get list/2 list/5"),
    *_commands("get list/5 --from-key", "get list/ --prefix --keys-only", "get list/ --prefix --print-value-only"),
    *_commands("get list/ --prefix --count-only", "get list/ --prefix --count-only -w fields"),
    *_commands("get foo --rev 2", "get foo --rev 3 -w json", "get foo --rev 100000", "get foo --consistency s"),
    *_commands(*(f"get list/ --prefix --order {order} --sort-by KEY" for order in ("ASCEND", "DESCEND"))),
    *_commands(*(f"get list/ --prefix --order DESCEND --sort-by {by}" for by in ("CREATE", "MODIFY"))),
    *_commands("get list/ --prefix --sort-by VALUE --order ASCEND --keys-only --limit 0", "get foo --order UP"),
    *_commands("get foo --hex", "get foo --hex -w json", "get binary", "get empty -w json", "get"),
    EtcdctlCommand(("get", "", "--prefix", "--keys-only")),
    EtcdctlCommand(("get", "", "--from-key", "-w", "json")),
]
DELETE = [
    *_commands("del missing", "del list/6", "del foo --prev-kv", "del list/4 list/6", "put foo bar"),
    *_in_formats("del foo --prev-kv"),
    *_commands("del list/ --prefix --prev-kv", "put z 1", "put zz 2", "del z --from-key", "del"),
]
TXN = [
    *_commands("put k v"),
    EtcdctlCommand(("txn",), 'value("k") = "v"\nver("k") > "0"\n\nput k w\nget k\n\nget k\n\n'),
    EtcdctlCommand(("txn",), 'mod("k") < "1"\n\nput k w\n\nget k\ndel k\nget k --rev 2\n\n'),
    EtcdctlCommand(("txn",), "\nput a 1\nput b 2\nget a b0 --keys-only\ndel c d --prev-kv\n\n\n"),
    EtcdctlCommand(("txn",), 'create("none") = "0"\n\nput none --ignore-value\n\n\n'),
    EtcdctlCommand(("txn",), "\nput dup 1\nput dup 2\n\n\n"),
    EtcdctlCommand(("txn",), "\n\u3000put 张\u3000三 a\xa0b\vc\u3000\nget 张 张三\ndel 张\u3000三\u3000x\n\n\n"),
    EtcdctlCommand(("txn",), 'value("张\u3000三")\u3000!=\xa0"" # note\n\ndel 张\u3000三 --prev-kv\n\n\nrest\n'),
    EtcdctlCommand(("txn",), 'nonsense("k") = "v"\n\n\n\n'),
    EtcdctlCommand(("txn", "-w", "json"), 'value("b") = "2"\n\nput b 3 --prev-kv\nget b\ndel a --prev-kv\n\n\n'),
    EtcdctlCommand(("txn", "-w", "fields"), 'value("b") = "2"\n\n\nput b 4\nget b\n\n'),
    EtcdctlCommand(("txn", "--interactive"), 'value("b") = "4"\n\nput b 5\n\nget b\n\n'),
]
MAINTENANCE = [
    *_commands(
        "compaction 5", "compaction 5", "compaction 100000", "compaction 8 --physical", "compaction", "get k --rev 3"
    ),
    *_commands("compaction x", "compaction -- -1"),
    *_in_formats("endpoint hashkv", _EVERY_FORMAT),
    *_commands("endpoint hashkv --rev 9", "endpoint hashkv --rev 3", "endpoint hashkv --rev 100000"),
    *_in_formats("endpoint status", _EVERY_FORMAT),
    *_in_formats("endpoint health", _EVERY_FORMAT),
    *_commands("endpoint health --cluster", "endpoint status --cluster"),
    *_in_formats("member list", _EVERY_FORMAT),
    *_commands("member list --hex -w json"),
    *_in_formats("alarm list"),
    *_in_formats("alarm disarm", ("simple", "json")),  # with fields this etcdctl crashes by itself
    *_commands("defrag", "defrag --cluster", "version"),
]
AUTH_IS_OFF = [
    *_commands("put k v --user root:pw", "get k --user root --password pw", "auth disable"),
    *_in_formats("auth status"),
    *_in_formats("user list"),
    *_in_formats("role list"),
    *_commands("auth enable", "auth enable --user root:pw", "user get u", "user get u --detail", "user delete u"),
    *_commands("user grant-role u r", "user revoke-role u r", "role get r", "role delete r", "role add"),
    *_commands("role grant-permission r read a", "role revoke-permission r a"),
]


class EtcdctlTests(ServerCase):
    """Runs the same commands against both servers."""

    not_preset = (AUTHENTICATION,)

    def setUp(self) -> None:
        super().setUp()
        self.servers = self.start(EtcdProcess, TwistedkvProcess)

    def test_output_is_the_same(self) -> None:
        """Every command of a script, in every output format, has the same exit status and output."""
        script = [*PUT, *GET, *DELETE, *TXN, *MAINTENANCE, *AUTH_IS_OFF]
        with ThreadPoolExecutor(2) as pool:  # the two servers side by side, each command after the one before
            expected, found = pool.map(lambda server: [run_built(server, command) for command in script], self.servers)
        different = [
            f"etcdctl {' '.join(command.arguments)}  < {command.stdin!r}\n  etcd      {wanted}\n  twistedkv {got}"
            for command, wanted, got in zip(script, expected, found, strict=True)
            if wanted != got
        ]
        self.assertEqual(different, [], "\n".join(different))
        self.assertGreater(sum(outcome.status == 0 for outcome in expected), 80, "the script itself is broken")
