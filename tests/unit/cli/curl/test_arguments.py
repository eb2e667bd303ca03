"""Which words of a command line for curl are paths."""

from shlex import split

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.cli.curl.arguments import CurlOperation, CurlOptions, parse_operations
from twistedkv.cli.failures import CommandError

_OPTIONS = CurlOptions("""Usage: curl [options...] <url>
 -d, --data <data>   Send this
     --data-binary <data> Send this as it is
     --etag-save <file> Save the tag
 -H, --header <header/@file> Add a field
 -:, --next          Begin again
 -o, --output <file> Save the body
 -x, --proxy [protocol://]host[:port] Use a proxy
 -X, --request <command> Use a method
 -s, --silent        Say nothing
     --stderr        Save the errors
 -T, --upload-file <file> Send a file
     --url <url>     Request this
 -u, --user <user:password> Log in
 -w, --write-out <format> Print this at the end
""")


def _parse(line: str) -> list[CurlOperation]:
    return parse_operations(split(line), _OPTIONS)


class ArgumentTests(SynchronousTestCase):
    def test_values_are_not_paths(self) -> None:
        """The value of an option stays as it is, however the option is written, and whatever the value looks like."""
        for options in (
            "-o /tmp/x -T '/kv/a file'",
            "--etag-save /tmp/e --stderr /tmp/s",
            "-so /tmp/x -sXPUT -o/tmp/s",
            "--etag-s /tmp/e --data-bin /a",
            "--output=/tmp/x --expand-data /a",
            "-d -- -d --next -d -: -d '' -d --endpoints",
            "-x http://proxy -w json --user ann",
            "--no-silent --unknown -Z",
        ):
            (operation,) = _parse(f"{options} /kv/a {options}")
            self.assertEqual([word.text for word in operation.words], split(f"{options} /kv/a {options}"))
            self.assertEqual(operation.paths, ["/kv/a"], options)

    def test_paths(self) -> None:
        """A path can stand alone, or follow --url or two dashes."""
        (operation,) = _parse("/txn --url /health --url=/v3/kv/range -- '/kv/?rev=3&start=a%2Fb'")
        self.assertEqual(operation.paths, ["/txn", "/health", "/v3/kv/range", "/kv/?rev=3&start=a%2Fb"])

    def test_dot_segments_are_escaped(self) -> None:
        """Dot segments are escaped, so that the path names the same key or directory and curl cannot remove them."""
        (operation,) = _parse("/kv/a/../b?rev=1 /kv/a/./ /kv/a.b/..c /v2/keys/../a")
        self.assertEqual(operation.paths, ["/kv/a%2F%2E%2E%2Fb?rev=1", "/kv/a%2F%2E/", "/kv/a.b/..c", "/v2/keys/../a"])

    def test_escapes(self) -> None:
        """Only what cannot be in a URL is escaped."""
        (operation,) = parse_operations(["/kv//{a}[1] #ä\n\udcff%25+?x=y z"], _OPTIONS)
        self.assertEqual(operation.paths, ["/kv//{a}[1]%20%23%C3%A4%0A%FF%25+?x=y%20z"])

    def test_next(self) -> None:
        """Each operation has its own words, and its own login."""
        operations = _parse("-u ann /a --next /b -: '-sHauthorization: x' /c")
        self.assertEqual([each.paths for each in operations], [["/a"], ["/b"], ["/c"]])
        self.assertEqual([len(each.words) for each in operations], [3, 1, 2])
        self.assertEqual([each.has_login for each in operations], [True, False, True])

    def test_refusals(self) -> None:
        """A word that curl would take for a server is refused, and so is an option of tkv. Each error has advice."""
        for line, advice in {
            "kv/a": "/kv/a",
            "-d two words /kv/a": "slash",
            "https://127.0.0.1:1/kv/a": "--endpoints",
            "--url localhost:1/kv/a": "--endpoints",
            "--expand-url {{server}}": "slash",
            "/kv/a -- localhost": "slash",
            "--endpoints=localhost:1 /kv/a": "before",
            "/kv/a -so": "-o requires",
            "/kv/a -s: /kv/b": "-:",
        }.items():
            error = self.assertRaises(CommandError, _parse, line)
            self.assertIn(advice, f"{error} {error.hint}", line)
