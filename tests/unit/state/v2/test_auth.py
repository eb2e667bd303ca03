"""Users, roles and permissions of the v2 API: changes, checks and JSON."""

import json
from http import HTTPStatus

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from twistedkv.gocompat.jsonstruct import parsed
from twistedkv.gocompat.jsontext import go_string
from twistedkv.state.v2 import auth as v2auth
from twistedkv.state.v2.auth import ROOT_ROLE, V2AuthError, V2Permissions, V2Role, V2User
from twistedkv.state.v2.errors import V2Code, V2Error
from twistedkv.state.v2.tree import V2Store
from twistedkv.state.v2.watch import V2Hub

_NAMES = st.lists(st.sampled_from(["", "a", "b", "c", "root"]), max_size=4).map(tuple)
_TEXT = st.text(max_size=12)
_PATTERNS = st.none() | st.lists(_TEXT, max_size=3).map(tuple)
_PERMISSIONS = st.builds(V2Permissions, _PATTERNS, _PATTERNS)


class PermissionTests(SynchronousTestCase):
    def test_a_pattern_is_a_key_or_a_prefix(self) -> None:
        """Only a star at the end matches more than the key itself, and only such a pattern reaches all below a key."""
        for pattern, key, alone, recursive in (
            ("/foo", "/foo", True, False),
            ("/foo", "/foo/", False, False),
            ("/foo", "/foobar", False, False),
            ("/foo*", "/foo", True, True),
            ("/foo*", "/foobar", True, True),
            ("/foo*", "/fo", False, False),
            ("/foo/*", "/foo", False, False),
            ("/foo/*", "/foo/", True, True),
            ("/foo/*", "/foo/bar/x", True, True),
            ("/*", "", False, False),
            ("/*", "/", True, True),
            ("*", "", True, True),
            ("/f*o", "/f*o", True, False),
            ("/f*o", "/fxo", False, False),
            ("", "", False, False),
            ("", "/", False, False),
        ):
            with self.subTest(pattern=pattern, key=key):
                readable = V2Permissions(read=("/other", pattern))
                self.assertIs(readable.allow(key, write=False, recursive=False), alone)
                self.assertIs(readable.allow(key, write=False, recursive=True), recursive)
                self.assertFalse(readable.allow(key, write=True, recursive=False))
                self.assertIs(V2Permissions(write=(pattern,)).allow(key, write=True, recursive=True), recursive)

    def test_nothing_is_allowed_without_patterns(self) -> None:
        """A new role permits nothing."""
        for permissions in (V2Permissions(), V2Permissions((), ())):
            self.assertFalse(permissions.allow("/foo", write=False, recursive=False))
            self.assertTrue(permissions.is_empty)
        self.assertFalse(V2Permissions(write=("x",)).is_empty)

    def test_granted_and_revoked_are_sorted(self) -> None:
        """Patterns are always sorted, and the list is never missing."""
        granted = V2Permissions(("/b", "/a")).granted(V2Permissions(("/c", "/0")))
        self.assertEqual(granted, V2Permissions(("/0", "/a", "/b", "/c"), ()))
        self.assertEqual(granted.revoked(V2Permissions(("/a", "/nowhere"))), V2Permissions(("/0", "/b", "/c"), ()))
        self.assertEqual(granted.granted(None), granted)
        self.assertEqual(V2Permissions(None).revoked(None), V2Permissions(None))

    def test_granting_twice_is_refused(self) -> None:
        """Granting a pattern twice is refused, and the error names it."""
        for had, more, text in (
            (V2Permissions(("/a",)), V2Permissions(("/a",)), "auth: Granting duplicate read permission /a"),
            (V2Permissions(), V2Permissions((), ("/b", "/b")), "auth: Granting duplicate write permission /b"),
        ):
            error = self.assertRaises(V2AuthError, had.granted, more)
            self.assertEqual((error.status, error.text), (HTTPStatus.CONFLICT, text))

    @examples()
    @given(_PERMISSIONS, st.text(max_size=6), st.booleans())
    def test_revoked_patterns_are_not_allowed(self, permissions: V2Permissions, key: str, write: bool) -> None:
        """Revoking all patterns removes all access, and granting them again restores it."""
        nothing = permissions.revoked(permissions)
        self.assertTrue(nothing.is_empty)
        distinct = V2Permissions(
            tuple(set(permissions.read or ())) or None, tuple(set(permissions.write or ())) or None
        )
        for recursive in (False, True):
            self.assertFalse(nothing.allow(key, write, recursive))
            self.assertEqual(
                nothing.granted(distinct).allow(key, write, recursive), permissions.allow(key, write, recursive)
            )


class UserTests(SynchronousTestCase):
    def test_grants_come_before_revokes(self) -> None:
        """One request can grant and revoke; the result is sorted."""
        user = V2User("u", "hash", ("b", "a"))
        self.assertEqual(user.merged(V2User("u", grant=("c",), revoke=("a",)), ""), V2User("u", "hash", ("b", "c")))
        self.assertEqual(user.merged(V2User("u", grant=("x",), revoke=("x",)), "new"), V2User("u", "new", ("a", "b")))

    def test_refused_changes(self) -> None:
        """Granting an existing role, revoking a missing one, and changing nothing are refused."""
        user = V2User("u", "hash", ("a",))
        for change, status, text in (
            (V2User("u", grant=("a",)), 409, "auth: Granting duplicate role a for user u"),
            (V2User("u", grant=("b", "b")), 409, "auth: Granting duplicate role b for user u"),
            (V2User("u", revoke=("b",)), 409, "auth: Revoking ungranted role b for user u"),
            (V2User("u"), 400, "auth: User not updated. Use grant/revoke/password to update the user."),
            (
                *(V2User("u", grant=("b",), revoke=("b",)), 400),
                "auth: User not updated. Use grant/revoke/password to update the user.",
            ),
        ):
            with self.subTest(change=change):
                error = self.assertRaises(V2AuthError, user.merged, change, "")
                self.assertEqual((error.status, error.text), (status, text))

    def test_a_missing_list_becomes_an_empty_one(self) -> None:
        """As in etcd, an empty change succeeds once for a user created without a list of roles."""
        once = V2User("u", "hash").merged(V2User("u"), "")
        self.assertEqual(once, V2User("u", "hash", ()))
        self.assertRaises(V2AuthError, once.merged, V2User("u"), "")

    def test_root_has_the_role_root(self) -> None:
        """The user root always has the role root; other users only if it was granted."""
        self.assertEqual(V2User("root").rooted().roles, ("root",))
        self.assertEqual(V2User("root", roles=("a",)).rooted().roles, ("a", "root"))
        self.assertEqual(V2User("root", roles=("root", "a")).rooted().roles, ("root", "a"))
        self.assertIsNone(V2User("bob").rooted().roles)

    def test_json(self) -> None:
        """The stored JSON has the hash, and a client's has the roles."""
        user = V2User("u", "hash", ("a",), revoke=("b",))
        self.assertEqual(user.encoded(), '{"user":"u","password":"hash","roles":["a"],"revoke":["b"]}')
        self.assertEqual(V2User("u", grant=()).encoded(), '{"user":"u","roles":null}')
        self.assertEqual(user.with_password("").encoded(), '{"user":"u","roles":["a"],"revoke":["b"]}')
        self.assertEqual(user.shown_with([]), '{"user":"u"}')
        role = '{"role":"root","permissions":{"kv":{"read":["/*"],"write":["/*"]}}}'
        self.assertEqual(user.shown_with([ROOT_ROLE]), f'{{"user":"u","roles":[{role}]}}')

    def test_decoding(self) -> None:
        """A body is read as Go reads it into etcd's struct."""
        for body, expected in (
            (b"null", V2User("")),
            (b"{}", V2User("")),
            (b' \n{"user":"j","x":[1,{"y":null}],"password":"p"} trailing', V2User("j", "p")),
            (b'{"USER":"j","Password":"p"}', V2User("j", "p")),
            ('{"u\u017fer":"j"}'.encode(), V2User("j")),  # the long s is an s for Go
            ('{"pa\u00dfword":"p"}'.encode(), V2User("")),  # but a sharp s is no two of them
            (b'{"user":"j","user":"k"}', V2User("k")),
            (b'{"user":"j","User":null}', V2User("j")),
            (b'{"user":"j","roles":null,"password":null}', V2User("j")),
            (b'{"user":"j","roles":[],"grant":["a",null],"revoke":["b"]}', V2User("j", "", (), ("a", ""), ("b",))),
            (b'{"user":"\xff\xfe\\ud800"}', V2User("\ufffd\ufffd\ufffd")),
            (b'{"user":"\\ud83d\\ude00"}', V2User("\U0001f600")),
        ):
            with self.subTest(body=body):
                self.assertEqual(V2User.decoded(body), expected)

    def test_malformed_bodies(self) -> None:
        """Malformed JSON and wrong types are refused."""
        for body in (
            *(b"", b" ", b"{", b"[]", b'"x"', b"1", b"NaN", b'{"user":1}', b'{"user":true}', b'{"user":["j"]}'),
            *(
                b'{"roles":"x"}',
                b'{"roles":[1]}',
                b'{"grant":{}}',
                b'{"user":"a\nb"}',
                b"{'user':1}",
                b'{"x":Infinity}',
            ),
            b'{"x":' + b"[" * 100_000,
        ):
            with self.subTest(body=body[:40]):
                self.assertRaises(ValueError, V2User.decoded, body)


class RoleTests(SynchronousTestCase):
    def test_merging(self) -> None:
        """Grants are applied before revocations, and a request without effect is refused."""
        role = V2Role("r", V2Permissions(("/a",), ("/w",)))
        change = V2Role("r", V2Permissions(), V2Permissions(("/b",)), V2Permissions(("/a",), ("/nowhere",)))
        self.assertEqual(role.merged(change), V2Role("r", V2Permissions(("/b",), ("/w",))))
        for grant, revoke in ((V2Permissions(), None), (None, V2Permissions(("/x",))), (None, None)):
            error = self.assertRaises(V2AuthError, role.merged, V2Role("r", V2Permissions(), grant, revoke))
            self.assertEqual(error.text, "auth: Role not updated. Use grant/revoke to update the role.")
            self.assertEqual(error.status, HTTPStatus.BAD_REQUEST)

    def test_grants_are_not_kept_after_a_change(self) -> None:
        """As in etcd, a role keeps an empty grant from its creation until it is changed."""
        made = V2Role.decoded(b'{"role":"e","permissions":{"kv":{"read":["b","a"]}},"grant":{}}')
        self.assertFalse(made.is_change)
        self.assertEqual(
            made.encoded(),
            '{"role":"e","permissions":{"kv":{"read":["b","a"],"write":null}},"grant":{"kv":{"read":null,"write":null}}}',
        )
        change = V2Role.decoded(b'{"role":"e","revoke":{"kv":{"read":["zz"]}}}')
        self.assertTrue(change.is_change)
        merged = made.merged(change)
        self.assertEqual(merged.encoded(), '{"role":"e","permissions":{"kv":{"read":["a","b"],"write":[]}}}')

    def test_root_may_do_everything(self) -> None:
        """The role root also permits what its patterns do not match, such as the root without a slash."""
        self.assertTrue(ROOT_ROLE.allows("", write=True, recursive=True))
        self.assertFalse(V2Role("guest", ROOT_ROLE.permissions).allows("", write=True, recursive=True))
        self.assertTrue(V2Role("guest", ROOT_ROLE.permissions).allows("/x", write=True, recursive=True))

    def test_decoding(self) -> None:
        """Values of one name in different case are put together, as Go does."""
        for body, expected in (
            (b'{"role":"k","permissions":null,"grant":null}', V2Role("k", V2Permissions())),
            (b'{"role":"k","permissions":{"kv":{}},"revoke":{}}', V2Role("k", V2Permissions(), None, V2Permissions())),
            (
                b'{"permissions":{"kv":{"read":["f","a","a"]},"KV":{"Write":["q"]}}}',
                V2Role("", V2Permissions(("f", "a", "a"), ("q",))),
            ),
            (
                b'{"grant":{"kv":{"read":["x"]}},"Grant":{"kv":{"write":[]}}}',
                V2Role("", V2Permissions(), V2Permissions(("x",), ())),
            ),
            (b'{"grant":{"kv":{"read":["x"]}},"grant":null}', V2Role("", V2Permissions())),
        ):
            with self.subTest(body=body):
                self.assertEqual(V2Role.decoded(body), expected)
        for body in (
            b'{"permissions":[]}',
            b'{"permissions":{"kv":[]}}',
            b'{"grant":{"kv":{"read":"x"}}}',
            b'{"role":{}}',
        ):
            self.assertRaises(ValueError, V2Role.decoded, body)

    @examples()
    @given(_TEXT, _PERMISSIONS, st.none() | _PERMISSIONS, st.none() | _PERMISSIONS)
    def test_encoded_role_is_decoded(
        self, name: str, permissions: V2Permissions, grant: V2Permissions | None, revoke: V2Permissions | None
    ) -> None:
        """An encoded role can be decoded."""
        role = V2Role(name, permissions, grant, revoke)
        self.assertEqual(V2Role.decoded(role.encoded().encode()), role)

    @examples()
    @given(_TEXT, _TEXT, st.none() | _NAMES)
    def test_encoded_user_is_decoded(self, name: str, password: str, roles: tuple[str, ...] | None) -> None:
        """An encoded user can be decoded."""
        user = V2User(name, password, roles)
        self.assertEqual(V2User.decoded(user.encoded().encode()), user)


class GoStringTests(SynchronousTestCase):
    def test_escapes(self) -> None:
        """Strings are escaped as in Go, including HTML characters and invalid UTF-8."""
        for text, expected in (
            ("<b>&", '"\\u003cb\\u003e\\u0026"'),
            ('"\\\x01\x7f\u00e9\u2028', '"\\"\\\\\\u0001\x7f\u00e9\\u2028"'),
            ("\n\r\t\b\f", '"\\n\\r\\t\\b\\f"'),
            ("a\udcff\\udcff\udcfe", '"a\\ufffd\\\\udcff\\ufffd"'),
            ("\ufffd", '"\ufffd"'),
        ):
            self.assertEqual(go_string(text), expected)

    @examples()
    @given(st.text())
    def test_result_is_json(self, text: str) -> None:
        """Every string can be decoded again."""
        self.assertEqual(json.loads(go_string(text)), text)
        self.assertEqual(parsed(go_string(text).encode()), text)


class StoredTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.directory = V2Store(V2Hub())

    def put(self, path: str, value: str) -> None:
        """Store ``value``."""
        self.directory.set(path, False, value)

    def counted(self) -> tuple[int, int]:
        """Number of reads so far: successful and failed."""
        counts = self.directory.counters.counts
        return counts["getsSuccess"], counts["getsFail"]

    def test_disabled_by_default(self) -> None:
        """Authentication is disabled by default, and each check counts as a read, as in etcd."""
        self.assertFalse(v2auth.is_enabled(self.directory))
        self.assertEqual(self.counted(), (0, 1))
        for value, enabled in (("false", False), ("true", True), ("yes", False), ("", False)):
            self.put("/2/enabled", value)
            self.assertIs(v2auth.is_enabled(self.directory), enabled)
        self.assertEqual(self.counted(), (4, 1))

    def test_empty_store(self) -> None:
        """At first there are no users, and no role except root."""
        self.assertEqual(v2auth.user_names(self.directory), [])
        self.assertEqual(v2auth.role_names(self.directory), ["root"])
        self.assertEqual(v2auth.stored_role(self.directory, "root"), ROOT_ROLE)

    def test_names_are_sorted_and_may_be_hidden(self) -> None:
        """Lists are sorted and omit names that start with an underscore, but these can be read."""
        for name in ("z", "_h", "a"):
            self.put(f"/2/users/{name}", V2User(name, "hash").encoded())
            self.put(f"/2/roles/{name}", V2Role(name, V2Permissions()).encoded())
        self.assertEqual(v2auth.user_names(self.directory), ["a", "z"])
        self.assertEqual(v2auth.role_names(self.directory), ["a", "root", "z"])
        self.assertEqual(v2auth.stored_user(self.directory, "_h"), V2User("_h", "hash"))
        self.assertEqual(v2auth.stored_role(self.directory, "_h"), V2Role("_h", V2Permissions()))

    def test_the_stored_root(self) -> None:
        """The user root has the role root even if it was revoked."""
        self.put("/2/users/root", V2User("root", "hash", ()).encoded())
        self.assertEqual(v2auth.stored_user(self.directory, "root"), V2User("root", "hash", ("root",)))

    def test_missing_names(self) -> None:
        """Names that would lead to another path in the store are not found."""
        self.put("/2/users/a", V2User("a").encoded())
        self.put("/2/enabled", "true")
        for name in ("b", "", ".", "..", "../enabled", "./a", "a/", "/a", "a/b"):
            error = self.assertRaises(V2AuthError, v2auth.stored_user, self.directory, name)
            self.assertEqual((error.status, error.text), (404, f"auth: User {name} does not exist."))
            error = self.assertRaises(V2AuthError, v2auth.stored_role, self.directory, name)
            self.assertEqual((error.status, error.text), (404, f"auth: Role {name} does not exist."))

    def test_malformed_records(self) -> None:
        """Malformed data in the store raises an error when it is read."""
        self.put("/2/users/a", "rubbish")
        self.put("/2/roles/a", "[]")
        self.assertRaises(ValueError, v2auth.stored_user, self.directory, "a")
        self.assertRaises(ValueError, v2auth.stored_role, self.directory, "a")

    def test_file_instead_of_a_directory(self) -> None:
        """A file in place of a directory is an error, not an empty list."""
        self.put("/2", "x")
        for find in (v2auth.stored_user, v2auth.stored_role):
            error = self.assertRaises(V2Error, find, self.directory, "a")
            self.assertIs(error.code, V2Code.NOT_DIR)
        self.assertRaises(V2Error, v2auth.user_names, self.directory)
