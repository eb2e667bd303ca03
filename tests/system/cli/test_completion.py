"""Shell completion of commands, options and keys of twistedkvctl."""

import os
import pty
import select
import subprocess
import sys
import sysconfig

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.programs import require
from tests.support.servers.launchers.processes import TwistedkvProcess

_PATIENCE_S = 60
# Each shell's options, and the lines that load the completion and replace tkv by a function that saves its arguments.
_SAVE = """tkv() { printf '%s\\0' "$@" >typed; }"""
_SHELLS = {
    "bash": (["--norc"], f"source ./script; {_SAVE}"),
    "zsh": (["-f"], f"autoload -U compinit; compinit -u -D; source ./script; {_SAVE}"),
    "fish": (["--no-config"], "source ./script; function tkv; printf '%s\\0' $argv >typed; end"),
}
_IN_TERMINAL = "import os, sys; os.login_tty(0); os.execv(sys.argv[1], sys.argv[1:])"
# What is typed before Tab, and the key that it completes to.
_KEYS = {
    "docs/an": "docs/annual report",
    "docs/annual\\ r": "docs/annual report",
    "'docs/annual r": "docs/annual report",
    '"docs/annual r': "docs/annual report",
    '"docs/"an': "docs/annual report",
    "do\tan": "docs/annual report",
    "ci/": "ci/$BRANCH `id`!x",
    "ci/\\$B": "ci/$BRANCH `id`!x",
    '"ci/\\$B': "ci/$BRANCH `id`!x",
    "'ci/$B": "ci/$BRANCH `id`!x",
    "q": "q'a\"b\\c'",
    "'q": "q'a\"b\\c'",
    '"q': "q'a\"b\\c'",
    "q'": "q'a\"b\\c'",
    "s": "s*",
    "m/\t1": "m/a $b1",
    "'m/a\t2": "m/a $b2",
    '"m/a\t2': "m/a $b2",
    "user:1:n": "user:1:name=a b,c",
    "user:1:name=": "user:1:name=a b,c",
    "'user:1:n": "user:1:name=a b,c",
    "x": "x;{a,b}&(c)|<d>#[e]?",
    "\\~": "~root",
    "用": "用户\u3000名 字",
}


class CandidateTests(CommandCase):
    def completed(self, line: str) -> list[str]:
        """Return the completions of the last word."""
        done = self.run_command(_TWISTEDKVCTL_COMPLETE="fish", COMP_TEXT=f"tkv {line}")
        self.assertEqual(done.stderr, "")
        return [line.partition("\t")[0] for line in done.stdout.splitlines()]

    def test_commands_and_options(self) -> None:
        """Commands, subcommands and options are completed without a server."""
        self.assertEqual(self.completed("comp"), ["compaction", "completion"])
        self.assertEqual(self.completed("lease  r"), ["revoke"])
        self.assertEqual(self.completed("get --k"), ["--keys-only"])
        self.assertEqual(self.completed("-w j"), ["json"])
        self.assertEqual(self.completed("get a --write-out t"), ["table"])
        self.assertEqual(self.completed("get --order D"), ["DESCEND"])
        self.assertEqual(self.completed("defrag extra --cl"), ["--cluster"])
        self.assertEqual(self.completed("get --endpoints=127.0.0.1:1 key"), [])

    def test_command_after_a_pipe(self) -> None:
        """fish passes the space before the command's name."""
        done = self.run_command(_TWISTEDKVCTL_COMPLETE="fish", COMP_TEXT=" tkv lease r")
        self.assertEqual(done.stdout.split("\t")[0], "revoke")

    def test_keys(self) -> None:
        """Keys are completed up to the next slash, however many keys follow it."""
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        puts = "".join(f"put a/b/{number} value\n" for number in range(120))
        self.tkv("txn", stdin=f"\n{puts}put a/c value\nput d value\n\n\n")
        self.assertEqual(self.completed("get "), ["a/", "d"])
        self.assertEqual(self.completed("del a/"), ["a/b/", "a/c"])
        self.assertEqual(self.completed("watch a/b/11"), ["a/b/11", *(f"a/b/11{digit}" for digit in range(10))])
        self.assertEqual(self.completed("curl -X PUT /kv/a/"), ["/kv/a/b/", "/kv/a/c"])
        self.assertEqual(self.completed("put d a"), [], "a value is not a key")

    def test_keys_that_would_be_read_as_something_else(self) -> None:
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        self.put_all(dict.fromkeys(("--from-key", "a\nb", "c\td"), ""))
        self.assertEqual(self.completed("del "), [])
        self.assertEqual(self.completed("del -- "), ["--from-key"])

    def test_script_of_release_1_gets_no_candidates(self) -> None:
        """It would insert them without quotes."""
        done = self.run_command(status=1, _TWISTEDKVCTL_COMPLETE="bash_complete", COMP_WORDS="tkv g", COMP_CWORD="1")
        self.assertEqual(done.stdout, "")


class ShellTests(CommandCase):
    """After Tab and Enter, the command gets exactly the key."""

    maxDiff = None

    def check(self, shell: str) -> None:
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        self.put_all(dict.fromkeys(_KEYS.values(), ""))
        self.path("script").write_text(self.tkv("completion", shell))
        self.path("my file").touch()
        self.open_terminal(shell)
        expected = {f"del {typed}": ["del", key] for typed, key in _KEYS.items()}
        expected["histo"] = ["history"]
        expected["get --write-out=j"] = ["get", "--write-out=json"]
        expected["import my"] = ["import", "my file"]
        expected["import my\\ f"] = ["import", "my file"]
        expected["get --cacert=my"] = ["get", "--cacert=my file"]
        self.assertEqual({line: self.arguments_after(line) for line in expected}, expected)

    def open_terminal(self, shell: str) -> None:
        options, setup = _SHELLS[shell]
        self.terminal, other_end = pty.openpty()
        self.addCleanup(os.close, self.terminal)
        path = f"{sysconfig.get_path('scripts')}:{os.environ['PATH']}"
        process = subprocess.Popen(
            [sys.executable, "-c", _IN_TERMINAL, require(shell, package=shell), *options, "-i"],
            stdin=other_end,
            cwd=self.home,
            env=self.environment() | {"PATH": path, "TERM": "dumb", "LC_ALL": "C.UTF-8"},
        )
        os.close(other_end)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        self.enter(setup)

    def enter(self, line: str) -> None:
        """Type a line, and wait until the shell has run it."""
        os.write(self.terminal, f"{line}\necho has''run\n".encode())
        shown = b""
        while b"hasrun" not in shown:
            self.assertTrue(select.select([self.terminal], [], [], _PATIENCE_S)[0], shown)
            shown += os.read(self.terminal, 4096)

    def arguments_after(self, line: str) -> list[str]:
        self.path("typed").write_text("")
        self.enter(f"tkv {line}\t")
        return self.path("typed").read_text().split("\0")[:-1]

    def test_bash(self) -> None:
        self.check("bash")

    def test_zsh(self) -> None:
        self.check("zsh")

    def test_fish(self) -> None:
        self.check("fish")
