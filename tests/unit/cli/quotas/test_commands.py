"""``quota``, against a member in memory."""

from tests.support.clientside.memorycommands import MemoryCommandCase
from twistedkv.cli.failures import CommandError, ExitStatus, hint
from twistedkv.cli.options import GlobalSettings
from twistedkv.cli.quotas import commands
from twistedkv.errors import Code, KVError
from twistedkv.pb import methods
from twistedkv.pb.rpc_pb2 import AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest
from twistedkv.protocols.rpc import ServerMethod


class QuotaCommandTests(MemoryCommandCase):
    commands = (commands,)

    def setUp(self):
        super().setUp()
        for method in (methods.SET_QUOTA, methods.LIST_QUOTAS, methods.MEMBER_LIST):
            self.cluster.replace(self.member.table.by_path[method.path])

    def limits(self):
        return [each["limits"] for each in self.tkv_json("quota", "list")["quotas"]]

    def notes(self, *arguments):
        return " ".join(self.tkv_json("quota", "set", *arguments)["notes"])

    def refusal(self, *arguments):
        return self.assertRaises(CommandError, self.run_command, *arguments)

    def test_changing_limits(self):
        """Limits that are not named stay, and so does --warn. The quota goes with its last limit."""
        self.tkv("quota", "set", "a/", "--bytes", "1.5KiB", "--keys", "10k", "--warn")
        changed = self.tkv_json("quota", "set", "a/", "--keys=none")["quota"]
        self.assertEqual((changed["limits"], changed["warn"]), ({"size_bytes": 1536}, True))
        self.assertFalse(self.tkv_json("quota", "set", "a/", "--enforce")["quota"]["warn"])
        self.assertIsNone(self.tkv_json("quota", "set", "a/", "--bytes=none")["quota"])
        self.assertEqual(self.limits(), [])

    def test_remove(self):
        """A prefix that has no quota is an error, because the intended quota would still hold."""
        self.tkv("quota", "set", "/a/", "--keys=1")
        self.assertEqual(self.refusal("quota", "remove", "a/").status, ExitStatus.ERROR)
        self.assertEqual(self.limits(), [{"keys": 1}])
        self.tkv("quota", "remove", "/a/")
        self.assertEqual(self.limits(), [])

    def test_prefixes_that_were_not_meant(self):
        """The notes name the prefix that has the keys."""
        for key in ("/t/a", "/t/b", "/t2/a", "u/a"):
            self.put(key, "")
        for typed, meant in (("t/", '"/t/" has 2'), ("/t/*", '"/t/" has 2'), ("/u/", '"u/" has 1')):
            self.assertIn(meant, self.notes(typed, "--keys=5"))
        self.assertEqual(self.notes("/t/", "--keys=2"), "")
        self.assertIn("2 keys", self.notes("/t/", "--keys=1"))

    def test_missing_slash(self):
        """The quota would also count keys outside the folder. Lifting it needs no option."""
        self.refusal("quota", "set", "shop", "--keys=0")
        self.assertEqual(self.limits(), [])
        self.tkv("quota", "set", "shop", "--keys=5", "--partial-name")
        self.assertEqual(self.limits(), [{"keys": 5}])
        self.tkv("quota", "set", "shop", "--keys=none")
        self.assertEqual(self.limits(), [])

    def test_prefix_option(self):
        """--prefix is accepted before and after the prefix, as in the commands for keys."""
        self.tkv("quota", "set", "--prefix", "a/", "--keys=1")
        self.assertEqual(self.limits(), [{"keys": 1}])
        self.tkv("quota", "remove", "a/", "--prefix")
        self.assertEqual(self.limits(), [])

    def test_warn_without_a_quota(self):
        """The hint names the options that a new quota needs."""
        self.assertIn("--keys", self.refusal("quota", "set", "a/", "--warn").hint)
        self.assertIn("--writes", self.refusal("quota", "set", "--every-user", "--enforce").hint)

    def add_root(self):
        self.call(methods.USER_ADD, AuthUserAddRequest(name="root", options={"no_password": True}))
        self.call(methods.ROLE_ADD, AuthRoleAddRequest(name="root"))
        self.call(methods.USER_GRANT_ROLE, AuthUserGrantRoleRequest(user="root", role="root"))

    def test_quota_of_root_gets_a_note(self):
        """Setting a quota for root prints one note, which says that root is exempt."""
        self.add_root()
        notes = self.tkv_json("quota", "set", "--user=root", "--writes=1")["notes"]
        self.assertEqual(sum("root" in each for each in notes), 1)

    def test_not_logged_in(self):
        """The hint says where the --user of the login goes, because the usual place names the quota's user."""
        self.add_root()
        self.call(methods.AUTH_ENABLE, AuthEnableRequest())
        for arguments in (["set", "--user=root", "--writes=1"], ["set", "a/", "--keys=1"], ["remove", "a/"]):
            self.assertIn("tkv --user root quota", self.refusal("quota", *arguments).hint)

    def test_list(self):
        """Each limit has one line, whatever bytes the prefix has."""
        self.put("a\n\x1b/1", "x")
        self.tkv("quota", "set", "a\n\x1b/", "--keys=3")
        self.tkv("quota", "set", "--every-user", "--writes=0")
        _, prefix, default = self.tkv("quota", "list").splitlines()
        self.assertRegex(prefix, r"a\\n\\x1b/ +keys +1 +3 +█{3}░{7} +33%")
        self.assertRegex(default, "writes/s +0$")

    def test_wrong_arguments(self):
        """Nothing is changed, and a password in the wrong --user is not printed."""
        self.call(methods.USER_ADD, AuthUserAddRequest(name="shop", options={"no_password": True}))
        for arguments, status in (
            (["--keys=1"], ExitStatus.BAD_ARGUMENTS),
            (["", "--keys=1"], ExitStatus.BAD_ARGUMENTS),
            (["a/"], ExitStatus.BAD_ARGUMENTS),
            (["a/", "--bytes", "100", "MB"], ExitStatus.BAD_ARGUMENTS),
            (["a/", "--writes=1"], ExitStatus.BAD_ARGUMENTS),
            (["--every-user", "--keys=1"], ExitStatus.BAD_ARGUMENTS),
            (["--user=", "--writes=1"], ExitStatus.BAD_ARGUMENTS),
            (["--user=\udcff", "--writes=1"], ExitStatus.BAD_ARGUMENTS),
            (["a/", "--keys=1", "--user=root:secret"], ExitStatus.BAD_ARGUMENTS),
            (["--user=shop", "--writes=1", "--user=root:secret"], ExitStatus.BAD_ARGUMENTS),
            (["--user=root:secret", "--writes=1"], ExitStatus.ERROR),
            (["a/", "--keys=1", "--bytes="], ExitStatus.BAD_FEATURE),
        ):
            error = self.refusal("quota", "set", *arguments)
            self.assertEqual(error.status, status, arguments)
            self.assertNotIn("secret", f"{error} {error.hint}")
        self.assertEqual(self.limits(), [])

    def test_server_without_quotas(self):
        """Against etcd, each command fails with a hint."""
        del self.cluster.methods[methods.SET_QUOTA.path], self.cluster.methods[methods.LIST_QUOTAS.path]
        self.cluster.replace(_no_other_members())
        for arguments in (["list"], ["set", "a/", "--keys=1"], ["remove", "a/"]):
            error = self.assertRaises(KVError, self.run_command, "quota", *arguments)
            self.assertEqual(error.code, Code.UNIMPLEMENTED)
            self.assertIn("help upgrading", hint(error.text, GlobalSettings()))


def _no_other_members():
    return ServerMethod(methods.MEMBER_LIST, lambda call: call.reply(b""))
