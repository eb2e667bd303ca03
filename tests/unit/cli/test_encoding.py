"""Typed text is stored as UTF-8 by every command, and tables are readable in every locale."""

import io
import json
import os
import shlex
import sys
import unicodedata
from contextlib import redirect_stdout
from itertools import product

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.commands.changes import ChangeCase, Terminal
from twistedkv.admin.users import roles
from twistedkv.admin.users.teams import grant_lines, team_grants
from twistedkv.cli import session
from twistedkv.cli.admin import users
from twistedkv.cli.encoding import key_bytes, key_text, readable
from twistedkv.cli.keyspace import diff, history, listing, transfer
from twistedkv.cli.kv import keys
from twistedkv.cli.kv.lines import InputLines, typed_line, typed_words
from twistedkv.cli.output import write_lines
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import DELETE_RANGE, PUT, RANGE, ROLE_GRANT_PERMISSION

# 状态 and 聽 in GBK are also valid UTF-8, where the latter is a space. 乗, 功 and 表 end with the byte of a backslash.
SAMPLES = (
    ("utf-8", "商店/状态"),
    ("gbk", "状态"),
    ("gbk", "休息乗"),
    ("gbk", "聽"),
    ("gb18030", "商店/状态😀"),
    ("big5", "成功"),
    ("shift_jis", "予定表"),
    ("euc_kr", "상태"),
    ("koi8-r", "Статус"),
    ("iso8859-1", "größe"),
)


def width(line: str) -> int:
    return sum(0 if unicodedata.combining(each) else 1 + (unicodedata.east_asian_width(each) in "WF") for each in line)


class LocaleCase(ChangeCase):
    commands = (keys, transfer, listing, history, diff)

    def setUp(self) -> None:
        super().setUp()
        for module in (session, keys):
            self.patch(module, "ask_first_server", lambda method, request: None)
        self.encoding = "utf-8"
        self.patch(sys, "getfilesystemencoding", lambda: self.encoding)

    def stored(self) -> dict[bytes, bytes]:
        return {pair.key: pair.value for pair in self.call(RANGE, pb.RangeRequest(key=b"\0", range_end=b"\0")).kvs}

    def take(self) -> dict[bytes, bytes]:
        """Return all keys, and delete them."""
        stored = self.stored()
        self.call(DELETE_RANGE, pb.DeleteRangeRequest(key=b"\0", range_end=b"\0"))
        return stored

    def txn(self, text: str):
        return self.run_command("txn", stdin=io.BytesIO(text.encode(self.encoding)))

    def shown(self, *arguments: str) -> str:
        return self.run_command(*arguments).stdout_bytes.decode(self.encoding)


class InputTests(LocaleCase):
    def test_put_txn_and_import_store_the_same_bytes(self) -> None:
        characters = st.characters(codec="utf-8") | st.sampled_from("\u3000\xa0\x85\x1c\v\u2028\ufeff \t\r\n\"'\\-#")

        def spellings(text: str) -> list[str]:
            escaped = text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
            literal = [f"'{text}'"] if set(text).isdisjoint("'\n") else []
            is_word = text and text[0] not in "'\"" and set(text).isdisjoint("\t\n\f\r ") and not text[-1].isspace()
            return [f'"{escaped}"', *literal, *([text] if is_word else [])]

        @settings(max_examples=60, derandomize=True, deadline=None, database=None)
        @given(st.text(characters, min_size=1, max_size=8), st.text(characters, max_size=8))
        def check(key: str, value: str) -> None:
            expected = {key.encode(): value.encode()}
            self.tkv("put", "--", key, value)
            condition = f"value({spellings(key)[0]}) = {spellings(value)[0]}"
            self.assertEqual(self.txn(f"{condition}\n\n\n\n").stdout, "SUCCESS\n")
            self.assertEqual(self.take(), expected)
            for typed_key, typed_value in zip(spellings(key), reversed(spellings(value) * 3), strict=False):
                self.txn(f"\nput -- {typed_key} {typed_value}\n\n\n")
                self.assertEqual(self.take(), expected)
            file = json.dumps([{"key": key, "value": value}], ensure_ascii=False)
            self.run_command("import", "--yes", stdin=io.BytesIO(file.encode()))
            self.assertEqual(self.take(), expected)

        check()

    def test_arguments_and_lines_are_stored_as_utf_8(self) -> None:
        for self.encoding, text in SAMPLES:
            data = text.encode()
            self.assertEqual(self.run_command("put", text, text).stderr, "")
            self.assertEqual(self.txn(f'value("{text}") = "{text}"\n\n\n\n').stdout, "SUCCESS\n")
            self.assertEqual(self.take(), {data: data})
            create = f'create("{text}") = "0"\n\nput "{text}" {text}\n\n\n'
            self.assertEqual([self.txn(create).stdout.split()[0] for _ in range(2)], ["SUCCESS", "FAILURE"])
            self.assertEqual(self.take(), {data: data})

    def test_lines_of_watch_name_keys_in_utf_8(self) -> None:
        for self.encoding, text in SAMPLES:
            data = text.encode(self.encoding)
            words = typed_words(typed_line(b'watch %s "%s"\r' % (data, data)))
            self.assertEqual(list(map(key_bytes, words)), [b"watch", text.encode(), text.encode()])

    def test_permissions_are_in_utf_8(self) -> None:
        self.encoding, requests = "gbk", []
        self.patch(users, "ask", lambda method, request: requests.append(request) or method.response())
        self.patch(users, "run_connected", lambda work: work(None))
        self.patch(roles, "grant_permission", lambda channel, request: users.ask(ROLE_GRANT_PERMISSION, request))
        for words in (("grant-permission", "r", "read"), ("revoke-permission", "r")):
            self.assertEqual(self.run_command("role", *words, "商店", "商铺").stderr, "")
        for keys_of_request in (requests[0].perm, requests[1]):
            self.assertEqual(keys_of_request.key + keys_of_request.range_end, "商店商铺".encode())

    def test_piped_value_keeps_its_bytes(self) -> None:
        for self.encoding, text in SAMPLES:
            self.run_command("put", text, stdin=io.BytesIO(text.encode(self.encoding)))
            self.assertEqual(self.take(), {text.encode(): text.encode(self.encoding)})

    def test_line_is_never_taken_for_another_encoding(self) -> None:
        self.encoding, line = "iso8859-1", "\nput a ä\n\n\n".encode()
        self.run_command("txn", stdin=io.BytesIO(line))
        self.assertEqual(self.take(), {b"a": "Ã¤".encode()})
        self.assertEqual(self.refusal("txn", stdin=io.BytesIO(b"\xef\xbb\xbf" + line)).status, 3)

    def test_escapes_and_invalid_bytes_do_not_depend_on_the_locale(self) -> None:
        for self.encoding in ("utf-8", "ascii", "gbk"):
            result = self.run_command("txn", stdin=io.BytesIO(b'\nput "\\u5f00\\xff" \xff\x80\n\n\n'))
            self.assertEqual((self.take(), result.stderr), ({"开".encode() + b"\xff": b"\xff\x80"}, ""))

    def test_wide_space_is_a_part_of_a_key(self) -> None:
        for key in ("用户/张三\u3000经理", "用户/李四"):
            self.put(key, "1")
        self.assertIn("U+3000", self.txn("\ndel 用户/张三\u3000经理\n\n\n").stderr)
        self.assertEqual(set(self.data()), {"用户/李四"})

    def test_text_that_etcdctl_ignores_is_refused(self) -> None:
        for text in (
            *(f'mod("a") = "0"{rest}\n\nput a 1\n\n\n' for rest in (";", " &&", " AND", " # new", "; // new")),
            '\nput a "1\n\n\n',
            "\nput a 1\xa0\n\n\n",
            "\nput a 1\n\n\nput b 2\n\n",
        ):
            self.assertEqual(self.refusal("txn", stdin=io.BytesIO(text.encode())).status, 3, text)
            self.assertEqual(self.take(), {})

    def test_files_as_editors_save_them_get_no_warning(self) -> None:
        text = '\ufeffmod("a")\xa0= "0"\r\n\u3000\r\n\xa0\xa0put a "1\u3000"\xa0\r\n\r\n\r\n\r\n'
        self.assertEqual((self.txn(text).stderr, self.take()), ("", {b"a": "1\u3000".encode()}))

    def test_password_is_the_whole_line(self) -> None:
        self.encoding, requests = "gbk", []
        self.patch(users, "ask", lambda method, request: requests.append(request) or method.response())
        for command, password, end in product(("add", "passwd"), ("口令", " 口令\tand rest "), ("\n", "\r\nb\n", "")):
            stdin = io.BytesIO((password + end).encode("gbk"))
            result = self.run_command("user", command, "a", "--interactive=false", stdin=stdin)
            self.assertEqual((requests.pop().password, result.stderr), (password, ""))


class InputLinesTests(SynchronousTestCase):
    def test_reads_no_more_than_it_needs(self) -> None:
        """A line may arrive in pieces, and a pipe may stay open after the last one."""
        chunks = [b"a\nb\xe5", b"\xbc", b"\x80\n\n"]

        idle, writer = os.pipe()
        for descriptor in (idle, writer):
            self.addCleanup(os.close, descriptor)

        class Pipe:
            def read1(self) -> bytes:
                return chunks.pop(0)

            def fileno(self) -> int:
                return idle

        self.patch(sys, "getfilesystemencoding", lambda: "utf-8")
        lines = InputLines(Pipe())
        self.assertEqual(
            [lines.read(), lines.has_more(), lines.read(), lines.has_more()], ["a\n", True, "b开\n", False]
        )


class OutputTests(LocaleCase):
    def test_tables_have_the_encoding_of_the_locale(self) -> None:
        for self.encoding, text in SAMPLES:
            name = text.rpartition("/")[2]
            self.put(f"a/{name}", name)
            self.put("value", name)
            for arguments in ("ls a", "ls a -w table", "tree", "diff a/ b/", "history value", "history value --diff"):
                shown = self.shown(*arguments.split())
                self.assertIn(name, shown)
                self.assertNotRegex(shown, r"\\u25|\\u2026")
            self.take()
            self.compact(self.put("other", ""))

    def test_terminal_gets_stored_text_in_its_encoding(self) -> None:
        for self.encoding, expected in (
            ("utf-8", "ä开".encode() + b"\xff\n"),
            ("iso8859-1", b"\xe4\\u5f00\\xff\n"),
        ):
            terminal = io.TextIOWrapper(Terminal(b""))
            with redirect_stdout(terminal):
                write_lines(["ä开".encode() + b"\xff"])
            self.assertEqual(terminal.buffer.getvalue(), expected)

    def test_argument_for_a_stored_key(self) -> None:
        for self.encoding, text in SAMPLES:
            self.assertEqual(key_text(text.encode()), text)
        for self.encoding, key in (("iso8859-1", "тест".encode()), ("ascii", "ä".encode()), ("gbk", b"a\xff")):
            self.assertEqual(key_text(key).encode(self.encoding, "surrogateescape"), key)
            self.assertFalse(key_text(key).isprintable())

    def test_output_for_programs_does_not_depend_on_the_locale(self) -> None:
        self.put("a/开关", "größe")
        self.call(PUT, pb.PutRequest(key=b"a/b", value="开关".encode("gbk")))
        for command in (
            *(f"get --prefix a/ -w {name}" for name in ("simple", "json", "fields")),
            *(f"{name} -w json" for name in ("ls a", "diff a/ b/", "history a/b")),
            "export",
        ):
            outputs = set()
            for self.encoding in ("utf-8", "gbk", "iso8859-1"):
                outputs.add(self.run_command(*command.split()).stdout_bytes)
            self.assertEqual(len(outputs), 1, command)

    def test_columns_line_up(self) -> None:
        for name in ("port", "数据库地址", "ｶﾀｶﾅ", "상태", "cafe\u0301", "🚀"):
            self.put(f"shop/{name}", "1")
        for self.encoding in ("utf-8", "gbk", "iso8859-1"):
            for format_name in ("simple", "table"):
                lines = self.shown("ls", "shop", "-w", format_name).splitlines()
                self.assertEqual(len(set(map(width, lines))), 1, lines)

    def test_columns_of_permissions_line_up(self) -> None:
        grants = team_grants(["商店/"], [])
        starts = {
            width(line.removesuffix(grant.purpose)) for line, grant in zip(grant_lines(grants), grants, strict=True)
        }
        self.assertEqual(len(starts), 1)

    def test_values_are_shortened_to_columns(self) -> None:
        self.assertEqual(
            [diff.shortened("数据库地址".encode(), limit) for limit in (10, 9, 8)],
            ["数据库地址", "数据库地…", "数据库…"],
        )

    def test_bytes_that_are_not_utf_8_are_escaped(self) -> None:
        self.encoding = "iso8859-1"
        self.assertEqual([readable(key) for key in ("тест".encode(), b"gr\xf6\xdfe")], ["тест", r"gr\xf6\xdfe"])

    def test_typed_secret_is_masked(self) -> None:
        self.encoding = "gbk"
        self.tkv("put", "s/密码", "hunter2")
        self.put("s/a", "1")
        result = self.run_command("import", "--to=s/", "--prune", "--dry-run", stdin=io.BytesIO(b'{"a": 1}'))
        self.assertIn("s/密码".encode("gbk"), result.stdout_bytes)
        self.assertNotIn(b"hunter2", result.stdout_bytes)

    def test_advice_to_prune_names_the_folder(self) -> None:
        self.encoding, file = "gbk", "配置:\n  列表: [a]\n".encode()
        self.put("配置/列表/0", "a")
        self.put("配置/列表/1", "b")
        said = self.run_command("import", "--dry-run", "--format=yaml", stdin=io.BytesIO(file)).stderr
        options = shlex.split(said.partition(" with ")[2].partition(".")[0])
        self.run_command("import", "--yes", "--format=yaml", *options, stdin=io.BytesIO(file))
        self.assertEqual(self.stored(), {"配置/列表/0".encode(): b"a"})

    def test_undo_names_the_key_in_the_encoding_of_the_terminal(self) -> None:
        self.encoding = "gbk"
        for file, flags in (('{"a": 1, "b": 2}', ["--to=商店/"]), ('{"商店/a": 1, "商店/b": 2}', [])):
            said = self.run_command("import", "--yes", *flags, stdin=io.BytesIO(file.encode())).stderr
            self.tkv("revert", "--yes", *shlex.split(said.partition("tkv revert ")[2]))
            self.assertEqual(self.stored(), {})

    def test_no_undo_command_for_a_key_that_cannot_be_typed(self) -> None:
        self.encoding = "iso8859-1"
        result = self.run_command("import", "--yes", stdin=io.BytesIO('{"тест": 1}'.encode()))
        self.assertNotIn("tkv revert", result.stderr)
