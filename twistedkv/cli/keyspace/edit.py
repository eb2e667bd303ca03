"""``edit``: opens a value in the user's editor, and detects concurrent changes."""

import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from urllib.parse import quote

import click
from twisted.internet.threads import deferToThreadPool

from twistedkv.cli.command import Command, current_settings, prepare_long_run
from twistedkv.cli.encoding import key_bytes, key_text
from twistedkv.cli.failures import CommandError, as_command_error
from twistedkv.cli.keyspace.diff import value_changes
from twistedkv.cli.options import cluster_options
from twistedkv.cli.session import run_connected
from twistedkv.cli.terminal import prompting
from twistedkv.client import methods
from twistedkv.client.kv.txn import Key
from twistedkv.client.transport.channel import Channel
from twistedkv.files.home import expand_home
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue


@click.command(cls=Command)
@click.argument("key")
@click.option("--json", "as_json", is_flag=True, help="Indent JSON for editing, and save it as one line.")
def edit(key: str, as_json: bool) -> None:
    """Edit a value in your editor, as set by $VISUAL or $EDITOR.

    Creates the key if it does not exist, and keeps its lease. If the value has changed in the meantime, shows the
    changes and asks whether to overwrite them.

    \b
    Examples:
      tkv edit /config/theme
      EDITOR=nano tkv edit /config/service --json
    """
    prepare_long_run()
    run_connected(lambda channel: _EditSession(channel, key_bytes(key), as_json).run())


class _EditSession:
    """Edits one key until its value is saved or the user gives up."""

    def __init__(self, channel: Channel, key: bytes, as_json: bool) -> None:
        self._channel = channel
        self._key = key
        self._as_json = as_json

    async def run(self) -> None:
        """Open the editor until the value has been saved."""
        response = await self._channel.unary(methods.RANGE, pb.RangeRequest(key=self._key))
        seen = response.kvs[0] if response.kvs else KeyValue()
        shown = self._to_text(seen.value)
        descriptor, name = tempfile.mkstemp(prefix="twistedkv-", suffix=".json" if self._as_json else ".txt")
        with open(descriptor, "wb") as file:
            file.write(shown)
        path = Path(name)
        try:
            while True:
                await self._open_editor(path)
                text = path.read_bytes()
                if text == shown or (value := self._to_value(text, seen.value)) == seen.value:
                    click.echo("No changes.")
                    break
                changed = await self._save_or_ask(value, seen)
                if changed is None:
                    break
                seen = changed
        except BaseException:
            if path.read_bytes() == shown:
                path.unlink()
            else:
                click.echo(f"Your text has been kept in {path}.", err=True)
            raise
        path.unlink()

    def _to_text(self, value: bytes) -> bytes:
        try:
            if self._as_json and value:
                return "".join(_indented(_json_tokens(value))).encode() + b"\n"
            value.decode()
        except UnicodeDecodeError:
            # `get --print-value-only` would add a line break to the value.
            tkv = shlex.join(["tkv", *cluster_options(current_settings(), with_variables=False)])
            save = f"{tkv} curl --fail -o FILE /kv/{quote(self._key, safe='')}"
            key = key_text(self._key)
            store = f"{tkv} put --ignore-lease -- {shlex.quote(key) if key.isprintable() else 'KEY'} < FILE"
            raise CommandError("the value is binary", hint=f"save it with `{save}`, store it with `{store}`") from None
        except ValueError as error:
            raise CommandError(f"the value is not JSON: {error}") from None
        return value

    def _to_value(self, text: bytes, before: bytes) -> bytes:
        if self._as_json:
            with as_command_error(ValueError, text="not saved: invalid JSON: {}"):
                return "".join(_json_tokens(text)).encode()
        # Most editors add a line break at the end.
        return text if before.endswith(b"\n") else text.removesuffix(b"\n")

    async def _open_editor(self, path: Path) -> None:
        editor = os.environ.get("VISUAL") or os.environ.get("EDITOR") or "vi"
        reactor = self._channel.reactor
        try:
            command = [*map(expand_home, shlex.split(editor)), str(path)]
            # Ignore Ctrl-C, which the terminal sends to us, too. The editor does not inherit this.
            with prompting(on_interrupt=lambda number, frame: None):
                status = await deferToThreadPool(reactor, reactor.getThreadPool(), subprocess.call, command)
        except (OSError, ValueError) as error:  # A ValueError means that the editor's command has unbalanced quotes.
            reason = error.strerror if isinstance(error, OSError) else error
            raise CommandError(f"cannot start the editor {editor!r}: {reason}; set $EDITOR") from None
        if status:
            raise CommandError(f"not saved: the editor failed with status {status}")

    async def _save_or_ask(self, value: bytes, seen: KeyValue) -> KeyValue | None:
        """Save the value if the key has not changed since it was ``seen``. Otherwise ask the user what to do.

        Returns the current key if the user wants to edit the text again.
        """
        while True:
            unchanged = Key(self._key).mod_revision == seen.mod_revision
            put = pb.PutRequest(key=self._key, value=value, ignore_lease=bool(seen.mod_revision))
            read = pb.RequestOp(request_range=pb.RangeRequest(key=self._key))
            request = pb.TxnRequest(compare=[unchanged], success=[pb.RequestOp(request_put=put)], failure=[read])
            response = await self._channel.unary(methods.TXN, request)
            if response.succeeded:
                click.echo(f"Saved as revision {response.header.revision}.")
                return None
            pairs = response.responses[0].response_range.kvs
            current = pairs[0] if pairs else KeyValue()
            what = "The value has changed" if pairs else "The key was deleted"
            click.echo(f"Not saved. {what} in the meantime:", err=True)
            for line in value_changes(seen.value, current.value):
                click.echo(f"    {line}", err=True)
            if seen.lease and not current.lease:
                click.echo("The key has lost its lease. If you save your text, it will never expire.", err=True)
            elif current.lease != seen.lease:
                click.echo("The key now has the lease of another program, and expires with it.", err=True)
            answer = _ask_about_conflict()
            if answer == "cancel":
                raise CommandError("not saved")
            seen = current
            if answer == "edit":
                return seen


def _json_tokens(data: bytes) -> list[str]:
    """Split JSON into its tokens. Parsing and printing it instead would change numbers such as ``1.10``.

    Raises:
        ValueError: it is not JSON.
    """
    text = data.decode("utf-8-sig")
    json.loads(text, parse_int=str)
    return re.findall(r'"(?:[^"\\]|\\.)*"|[][{},:]|[^][{},:\s]+', text)


def _indented(tokens: Sequence[str]) -> Iterator[str]:
    """JSON tokens with the white space that puts each member on its own line."""
    depth, previous = 0, ""
    for token in tokens:
        opens, closes = previous in ("[", "{"), token in ("]", "}")
        depth += opens - closes
        if opens != closes or previous == ",":
            yield "\n" + "  " * depth
        yield ": " if token == ":" else token
        previous = token


def _ask_about_conflict() -> str:
    if not sys.stdin.isatty():
        return "cancel"
    choice = click.Choice(["edit", "overwrite", "cancel"])
    with prompting():
        answer: str = click.prompt(
            "Edit your text again, or overwrite the value?", type=choice, default="edit", err=True
        )
    return answer
