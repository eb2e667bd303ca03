"""Shell completion of commands, options and keys of twistedkvctl."""

import subprocess

from tests.support.clients.etcdctl import environment_for
from tests.support.clients.programs import TWISTEDKVCTL, run
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import TwistedkvProcess


class CompletionTests(ServerCase):
    def setUp(self) -> None:
        super().setUp()
        self.program = TWISTEDKVCTL
        self.environment = environment_for(None)

    def run_with(self, *arguments: str, **variables: str) -> str:
        """Run twistedkvctl, and return its output."""
        ended = run(self.program, arguments, self.environment | variables, self.directory)
        self.assertEqual(ended.stderr, b"")
        return ended.stdout.decode()

    def completed(self, *words: str) -> list[str]:
        """Return the completions of the last word."""
        variables = {"COMP_WORDS": " ".join(("twistedkvctl", *words)), "COMP_CWORD": str(len(words))}
        output = self.run_with(_TWISTEDKVCTL_COMPLETE="bash_complete", **variables)
        return [line.partition(",")[2] for line in output.splitlines() if line]

    def test_commands_and_options(self) -> None:
        """Commands, subcommands and options are completed without a server."""
        self.assertEqual(self.completed("comp"), ["compaction", "completion"])
        self.assertEqual(self.completed("lease", "r"), ["revoke"])
        self.assertEqual(self.completed("get", "--k"), ["--keys-only"])
        self.assertEqual(self.completed("-w", "j"), ["json"])
        self.assertEqual(self.completed("get", "a", "--write-out", "t"), ["table"])
        self.assertEqual(self.completed("get", "--order", "D"), ["DESCEND"])
        self.assertEqual(self.completed("get", "--endpoints=127.0.0.1:1", "key"), [])

    def test_keys(self) -> None:
        """Keys are completed up to the next slash, however many keys follow it."""
        (server,) = self.start(TwistedkvProcess, plaintext=True)
        self.environment = environment_for(server)
        puts = "".join(f"put a/b/{number} value\n" for number in range(120))
        ended = run(
            self.program,
            ["txn"],
            self.environment,
            self.directory,
            f"\n{puts}put a/c value\nput d value\n\n\n".encode(),
        )
        self.assertEqual(ended.status, 0, ended.stderr)
        self.assertEqual(self.completed("get", ""), ["a/", "d"])
        self.assertEqual(self.completed("del", "a/"), ["a/b/", "a/c"])
        self.assertEqual(self.completed("watch", "a/b/11"), ["a/b/11", *(f"a/b/11{digit}" for digit in range(10))])
        self.assertEqual(self.completed("curl", "-X", "PUT", "/kv/a/"), ["/kv/a/b/", "/kv/a/c"])
        self.assertEqual(self.completed("put", "d", "a"), [], "a value is not a key")

    def test_scripts(self) -> None:
        """There is a script for each shell. In bash, no space follows a key that ends with a slash."""
        for shell in ("bash", "zsh", "fish"):
            with self.subTest(shell):
                self.assertIn(f"_TWISTEDKVCTL_COMPLETE={shell}_complete", self.run_with("completion", shell))
        script = self.run_with("completion", "bash")
        self.assertIn("compopt -o nospace", script)
        shown = subprocess.run(
            ["bash", "-c", f"{script}\ncomplete -p twistedkvctl tkv"], capture_output=True, text=True, check=True
        )
        self.assertEqual(shown.stdout.count("-F _twistedkvctl_completion"), 2, "for both names of the program")
        self.assertIn("#compdef twistedkvctl tkv\n", self.run_with("completion", "zsh"))
        self.assertIn(" --command twistedkvctl --command tkv ", self.run_with("completion", "fish"))
