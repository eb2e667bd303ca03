"""twistedkvctl: what the administrators' commands refuse before they connect to a server."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.main import main

_ID = "expecting ID in Hex"

# Texts of etcdctl 3.7.4
REFUSED = {
    "member add": "member name not provided",
    "member add m": "member peer urls not provided",
    "member add m http://a:1 x HTTP://b:2": (
        "too many arguments, did you mean --peer-urls=http://a:1, did you mean --peer-urls=HTTP://b:2"
    ),
    "member remove": "member ID is not provided",
    "member remove 1 2": "member ID is not provided",
    "member update 1": "member peer urls not provided",
    "member remove 0x1": f'bad member ID arg (strconv.ParseUint: parsing "0x1": invalid syntax), {_ID}',
    "member remove 10000000000000000": (
        f'bad member ID arg (strconv.ParseUint: parsing "10000000000000000": value out of range), {_ID}'
    ),
    "alarm list all": "alarm list command accepts no arguments",
    "alarm disarm all": "alarm disarm command accepts no arguments",
    "move-leader": "move-leader command needs 1 argument",
    "move-leader m1": 'strconv.ParseUint: parsing "m1": invalid syntax',
    "downgrade enable": "TARGET_VERSION not provided",
    "downgrade validate 3.5 3.4": "too many arguments",
    "auth enable now": "auth enable command does not accept any arguments",
    "user add": "user add command requires user name as its argument",
    "user add :secret": "empty user name is not allowed",
    "user list all": "user list command requires no arguments",
    "user grant-role alice": "user grant command requires user name and role name as its argument",
    "role get": "role get command requires role name as its argument",
    "role grant-permission r own k": "invalid permission type: own",
    "role grant-permission r read k --prefix --from-key": "--from-key and --prefix flags are mutually exclusive",
    "role grant-permission r read a b --prefix": "unexpected endkey argument with --prefix flag",
    "role revoke-permission r a b --from-key": "unexpected endkey argument with --from-key flag",
}


class RefusedArgumentsTests(SynchronousTestCase):
    def test_texts_and_statuses_are_etcdctls(self) -> None:
        """Wrong arguments end with status 128 and etcdctl's text."""
        found = {}
        for line in REFUSED:
            error = self.assertRaises(CommandError, main.main, line.split(), standalone_mode=False)
            found[line] = str(error)
            self.assertEqual(error.status, ExitStatus.BAD_ARGUMENTS, line)
        self.assertEqual(found, REFUSED)
