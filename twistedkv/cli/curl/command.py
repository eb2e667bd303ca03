"""``curl``: replaces this process by curl, so the streams, the signals and the exit status are curl's own.

Each option that this module adds exists in curl 7.68.
"""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from base64 import b64encode
from collections.abc import Sequence
from typing import Final, NoReturn
from urllib.parse import quote, unquote

import click
from click.shell_completion import CompletionItem

from twistedkv.cli.command import current_settings
from twistedkv.cli.completion import complete_key
from twistedkv.cli.connections.target import CommandTarget
from twistedkv.cli.curl.arguments import KEYS_PATH, CurlOperation, CurlOptions, parse_operations
from twistedkv.cli.curl.server import choose_endpoint, find_target, log_in
from twistedkv.cli.encoding import key_bytes
from twistedkv.cli.failures import CommandError
from twistedkv.cli.options import complete_file
from twistedkv.client.transport.endpoints import Endpoint

NOT_INSTALLED: Final = 127  # A shell exits with this status if it does not find a command.

_GATEWAY_PATH: Final = "/v3"


class _PassingCommand(click.Command):
    """A command that gets all words after its name as they are, unless they only ask for its help."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        wants_help = args in ([], ["-h"], ["--help"]) and not ctx.resilient_parsing
        return super().parse_args(ctx, ["--help"] if wants_help else ["--", *args])


def _complete(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    """Complete a key after ``/kv/``, and otherwise a file name."""
    if not incomplete.startswith(KEYS_PATH):
        return complete_file(context, parameter, incomplete)
    keys = complete_key(context, parameter, unquote(incomplete.removeprefix(KEYS_PATH), errors="surrogateescape"))
    return [CompletionItem(KEYS_PATH + quote(key_bytes(key.value))) for key in keys]


@click.command(cls=_PassingCommand, options_metavar="")
@click.argument("words", nargs=-1, type=click.UNPROCESSED, metavar="[CURL-OPTIONS] /PATH...", shell_complete=_complete)
def curl(words: tuple[str, ...]) -> None:
    """Run curl with the server and certificates of tkv.

    Give a path instead of a URL, such as /kv/KEY, /txn or /health. All options after "curl" are passed to curl, and tkv
    exits with curl's status. Put tkv's own options, such as --endpoints, --profile and --user, before "curl".

    With several endpoints, the request goes to the first one that is ready within --dial-timeout, and is not retried on
    another. To set a timeout, use curl's --max-time; --command-timeout has no effect on it. curl connects only to that
    server, even after a redirect, and ignores proxies in the environment. Your password does not appear on its command
    line.

    The path is not normalised, and {} and [] are not expanded. Spaces, "#" and non-ASCII characters are escaped for
    you, but "%" and "?" are not. The output is not buffered, and there is no progress meter.

    This requires curl 7.68 or later. If curl is not installed, the exit status is 127.

    \b
    Examples:
      tkv curl -X PUT -d on /kv/flags/dark-mode
      tkv curl /kv/flags/dark-mode
      tkv --profile=production curl -i '/kv/flags/?recursive'
    """
    program = shutil.which("curl")
    if program is None:
        raise CommandError("curl: command not found", NOT_INSTALLED, "install it, on Debian with `apt install curl`")
    operations = parse_operations(words, _options_of(program))
    # A command such as --version needs no server.
    if not any(operation.paths or "--config" in operation.names for operation in operations):
        _become(program, words)
    settings = current_settings()
    target = find_target(settings)
    endpoint = choose_endpoint(target, settings.dial_timeout)
    first = words[0]
    # curl honors --disable only as the first argument.
    arguments = ["--disable"] if first == "--disable" or first.startswith("-q") else []
    for number, operation in enumerate(operations):
        if number:
            arguments.append("--next")
        arguments += _default_options(operation)
        arguments += _tls_options(operation, target) if endpoint.secure else []
        arguments += _login_options(operation, target, endpoint, settings.command_timeout)
        arguments += _addressed(operation, endpoint)
    _become(program, arguments)


def _options_of(program: str) -> CurlOptions:
    command = [program, "--disable", "--help", "all"]
    environment = {**os.environ, "COLUMNS": "200"}  # curl fits its help to the terminal.
    completed = subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    if completed.returncode:
        raise CommandError(f"{program} cannot list its options: {os.fsdecode(completed.stderr).strip()}")
    return CurlOptions(os.fsdecode(completed.stdout))


def _default_options(operation: CurlOperation) -> list[str]:
    """The options that precede the user's, which therefore override them."""
    options = ["--path-as-is", "--globoff", "--no-buffer"]
    # Ignore proxies, as all other commands do. A proxy would see the password of an http:// request.
    options += ["--proxy", ""]
    if "--progress-bar" not in operation.names:
        options.append("--no-progress-meter")  # --silent would hide errors, too.
    return options


def _tls_options(operation: CurlOperation, target: CommandTarget) -> list[str]:
    options, files = [], target.tls
    if not target.verify:
        options.append("--insecure")
    elif files.trusted_ca_file:
        # Without --capath, curl would also trust the CAs of the system.
        options += ["--cacert", files.trusted_ca_file, "--capath", os.devnull]
    if files.cert_file and "--cert" not in operation.names:
        escaped = files.cert_file.replace("\\", "\\\\").replace(":", "\\:")  # A colon would begin a passphrase.
        options += ["--cert", escaped, "--key", files.key_file]
    return options


def _login_options(operation: CurlOperation, target: CommandTarget, endpoint: Endpoint, timeout_s: float) -> list[str]:
    """The options that pass the credentials to curl.

    The credentials are in an anonymous file that curl inherits, because all users can see a command line.
    """
    authorization = "" if operation.has_login else _authorization(operation, target, endpoint, timeout_s)
    if not authorization:
        return []
    descriptor = _nameless_file()
    # pwrite() leaves the file position at 0. On macOS, curl shares our position.
    os.pwrite(descriptor, os.fsencode(f"Authorization: {authorization}\n"), 0)
    return ["--header", f"@/dev/fd/{descriptor}"]  # curl 7.68 would apply a --config to the first operation.


def _nameless_file() -> int:
    """Open an anonymous file, and return a descriptor that curl inherits.

    Python lacks ``memfd_create`` if it was built for an old glibc, as by conda.
    """
    if sys.platform == "linux" and hasattr(os, "memfd_create"):
        return os.memfd_create("authorization", flags=0)
    with tempfile.TemporaryFile() as file:
        descriptor = os.dup(file.fileno())
    os.set_inheritable(descriptor, True)
    return descriptor


def _authorization(operation: CurlOperation, target: CommandTarget, endpoint: Endpoint, timeout_s: float) -> str:
    if target.token or not target.user:
        return target.token
    if any(path.startswith(_GATEWAY_PATH) for path in operation.paths):
        return log_in(endpoint, target, timeout_s)  # etcd's gateway accepts a token, but no password.
    return f"Basic {b64encode(key_bytes(f'{target.user}:{target.password}')).decode()}"


def _addressed(operation: CurlOperation, endpoint: Endpoint) -> list[str]:
    """The user's words with URLs for their paths, and an option that leads every connection to the server.

    Without that option, a redirection or a URL in a configuration file would take the credentials to another host.
    """
    url = f"{'https' if endpoint.secure else 'http'}://{endpoint.authority}"
    words = [url + word.text if word.is_path else word.text for word in operation.words]
    if endpoint.socket:
        return ["--unix-socket", endpoint.socket, *words]
    # The first matching --connect-to counts, so the user's own options come first.
    return [*words, "--connect-to", f"::{endpoint.authority}"]


def _become(program: str, arguments: Sequence[str]) -> NoReturn:
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these signals, and curl would inherit that.
        signal.signal(number, signal.SIG_DFL)
    os.execv(program, ["curl", *arguments])
