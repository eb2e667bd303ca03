"""Tests for the language of ``twistedkvctl txn``."""

import os

import click
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.kv.lines import InputLines
from twistedkv.cli.kv.txn import parse_compare, parse_request, txn
from twistedkv.pb.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp


class CompareTests(SynchronousTestCase):
    def test_each_target_and_operator(self) -> None:
        """Every target has a short and a long name; values are strings, revisions or IDs."""
        for line, expected in (
            ('value("k") = "v"', Compare(key=b"k", target=Compare.VALUE, result=Compare.EQUAL, value=b"v")),
            ('val("a b") != "v"', Compare(key=b"a b", target=Compare.VALUE, result=Compare.NOT_EQUAL, value=b"v")),
            ('ver("k")  >  "2"', Compare(key=b"k", target=Compare.VERSION, result=Compare.GREATER, version=2)),
            ('create("k") < "3"', Compare(key=b"k", target=Compare.CREATE, result=Compare.LESS, create_revision=3)),
            ('mod("k") = "0"', Compare(key=b"k", target=Compare.MOD, result=Compare.EQUAL, mod_revision=0)),
            ('lease("k") = "1f"', Compare(key=b"k", target=Compare.LEASE, result=Compare.EQUAL, lease=31)),
        ):
            with self.subTest(line):
                self.assertEqual(parse_compare(line), expected)

    def test_invalid_comparisons(self) -> None:
        """An invalid comparison is invalid input, and the error repeats it."""
        for line in ("nonsense", 'size("k") = "1"', 'mod("k") = 1', 'mod("k") = "x"', 'mod("k") ~ "1"', 'mod(k) = "1"'):
            with self.subTest(line):
                error = self.assertRaises(CommandError, parse_compare, line)
                self.assertEqual(error.status, ExitStatus.INVALID_INPUT)
                self.assertIn(line, str(error))

    def test_second_condition_is_refused(self) -> None:
        for rest in ('&& value("b") = "2"', 'or mod("b") > "0"', '; ver("b") = "1"', "||", '"2"', "x"):
            error = self.assertRaises(CommandError, parse_compare, f'value("a") = "1" {rest}')
            self.assertEqual(error.status, ExitStatus.INVALID_INPUT)
            self.assertIn('value("KEY")', error.hint)


class RequestTests(SynchronousTestCase):
    def _parse(self, line: str) -> RequestOp:
        with click.Context(txn):
            return parse_request(line, lambda prefix: None)

    def test_commands_become_requests(self) -> None:
        """Requests have the arguments and options of the commands."""
        self.assertEqual(
            self._parse('put key "a value" --prev-kv'),
            RequestOp(request_put=PutRequest(key=b"key", value=b"a value", prev_kv=True)),
        )
        self.assertEqual(
            self._parse("get --prefix a --limit=2 --sort-by version"),
            RequestOp(request_range=RangeRequest(key=b"a", range_end=b"b", limit=2, sort_target=RangeRequest.VERSION)),
        )
        self.assertEqual(
            self._parse("del a c --range"), RequestOp(request_delete_range=DeleteRangeRequest(key=b"a", range_end=b"c"))
        )

    def test_invalid_requests(self) -> None:
        """An unknown command or option is invalid input; arguments are checked as those of the command."""
        for line, status in (
            ("watch key", ExitStatus.INVALID_INPUT),
            ("get", ExitStatus.INVALID_INPUT),
            ("get key --nonsense", ExitStatus.INVALID_INPUT),
            ("put key value --ttl=5", ExitStatus.INVALID_INPUT),
            ("get key --at 90m", ExitStatus.INVALID_INPUT),
            ('del "a z', ExitStatus.INVALID_INPUT),
            ("put key 'two words", ExitStatus.INVALID_INPUT),
            ("get key --order sideways", ExitStatus.BAD_FEATURE),
            ("del a b c", ExitStatus.BAD_ARGUMENTS),
            ("del a b", ExitStatus.BAD_ARGUMENTS),
            ("put key", ExitStatus.INVALID_INPUT),
        ):
            with self.subTest(line):
                self.assertEqual(self.assertRaises(CommandError, self._parse, line).status, status)


class InputTests(SynchronousTestCase):
    def test_text_that_arrives_later(self) -> None:
        """It is noticed beyond the first read, and a pipe that stays open does not block."""
        for rest, has_more in ((b"", False), (b"\n \n", False), (b"\n" * 20_000 + b"put a b\n", True)):
            source, sink = os.pipe()
            with open(source, "rb", buffering=4096) as reader, open(sink, "wb", buffering=0) as writer:
                lines = InputLines(reader)
                writer.write(b"\n")
                lines.read()
                writer.write(rest)
                self.assertEqual(lines.has_more(), has_more)
