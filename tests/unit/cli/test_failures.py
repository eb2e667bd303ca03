"""What a command adds to an error."""

import os
import sys

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.cli.failures import hint, sudo
from twistedkv.cli.options import GlobalSettings
from twistedkv.errors import (
    AuthFailedError,
    KeyNotFoundError,
    NoSpaceError,
    NotServingError,
    PermissionDeniedError,
    RequestTimeoutError,
    UnhealthyError,
    UserEmptyError,
)


class SudoTests(SynchronousTestCase):
    def test_only_for_those_who_need_it(self) -> None:
        """Root in its own shell does not. Someone who has typed `sudo tkv` does."""
        self.patch(sys, "argv", ["/usr/local/bin/tkv"])
        for user_id, variables, expected in (
            (1000, {}, ["sudo"]),
            (0, {"SUDO_COMMAND": "/usr/local/bin/tkv setup"}, ["sudo"]),
            (0, {"SUDO_COMMAND": "/bin/bash"}, []),
            (0, {}, []),
        ):
            self.patch(os, "geteuid", lambda user_id=user_id: user_id)
            self.patch(os, "environ", variables)
            self.assertEqual(sudo(), expected)


class HintTests(SynchronousTestCase):
    def test_users(self) -> None:
        """The hint tells users to name a user, or to give the missing password."""
        self.assertIn("--user NAME", hint(UserEmptyError.text, GlobalSettings()))
        self.assertIn("--user NAME", hint(f"failed to grant lease ({UserEmptyError.text})", GlobalSettings()))
        self.assertEqual(hint(UserEmptyError.text, GlobalSettings(user="root:x")), "")
        self.assertIn("no password for root", hint(AuthFailedError.text, GlobalSettings(user="root", password="")))
        for wrong in (GlobalSettings(user="root:x"), GlobalSettings(user="root", password="x")):
            self.assertEqual(hint(AuthFailedError.text, wrong), "")

    def test_permissions(self) -> None:
        """The hint for a missing permission names the command that lists the user's permissions, or shows the user."""
        self.assertIn("`tkv user get ann --detail`", hint(PermissionDeniedError.text, GlobalSettings(user="ann:x")))
        self.assertIn("`tkv whoami`", hint(PermissionDeniedError.text, GlobalSettings()))

    def test_full_database(self) -> None:
        """If the database is full, the hint is to run doctor, which says how to make room."""
        self.assertIn("`tkv doctor`", hint(NoSpaceError.text, GlobalSettings()))

    def test_refused_change_of_members(self) -> None:
        """Just after a restart, a member cannot be removed. The hint is to try again."""
        self.assertIn("try again", hint(UnhealthyError.text, GlobalSettings()))

    def test_standby(self) -> None:
        """If all servers are standbys, the hint explains that, because the error's text is meant for etcd's clients."""
        self.assertIn("--endpoints", hint(NotServingError.text, GlobalSettings(given={"endpoints"})))

    def test_saved_connection(self) -> None:
        """If --endpoints is used without a saved connection, the hint says how to use its certificates."""
        text = "https://kv:2379: the server's certificate is signed by an unknown authority; specify its CA file"
        self.assertIn("--profile NAME", hint(text, GlobalSettings(given={"endpoints"})))
        for others in (GlobalSettings(), GlobalSettings(given={"endpoints", "profile"}, profile="kv")):
            self.assertEqual(hint(text, others), "")

    def test_formats(self) -> None:
        """The hint for an unknown output format lists the supported ones."""
        self.assertIn("simple, json, fields, table, protobuf", hint("unsupported output format", GlobalSettings()))

    def test_member_ids(self) -> None:
        """Most commands need the ID of a member, and not its name."""
        text = 'strconv.ParseUint: parsing "m2": invalid syntax'
        for each in (text, f"bad member ID arg ({text}), expecting ID in Hex"):
            self.assertIn("`tkv member list`", hint(each, GlobalSettings()))

    def test_downgrade(self) -> None:
        """The second step of a downgrade is refused until the first has taken effect."""
        self.assertIn("one minor version below", hint("etcdserver: invalid downgrade target version", GlobalSettings()))

    def test_denied_keys(self) -> None:
        """The hint names what was denied, for a user with a password and for one with a certificate."""
        for chosen in (GlobalSettings(user="ada"), GlobalSettings()):
            self.assertIn("the key 'a'", hint("etcdserver: permission denied", chosen, "read the key 'a'"))

    def test_late_answers(self) -> None:
        """After a timeout, the hint is to run doctor."""
        for text in ("no reply within 5 s", RequestTimeoutError.text):
            self.assertIn("tkv doctor", hint(text, GlobalSettings()))
        self.assertEqual(hint(KeyNotFoundError.text, GlobalSettings()), "")

    def test_another_port(self) -> None:
        """The hint to use another address is only given if the command used the default one."""
        text = "127.0.0.1:2379: connection refused: no server is listening there"
        self.assertIn("--endpoints", hint(text, GlobalSettings()))
        self.assertEqual(hint(text, GlobalSettings(given={"endpoints"})), "")
