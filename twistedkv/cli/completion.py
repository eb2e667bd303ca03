"""Shell completion of commands, options and the keys in the cluster. The scripts are in ``completions/``."""

import os
import re
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
from click.shell_completion import CompletionItem, ShellComplete

from twistedkv.cli.command import COMPLETE_VARIABLE, PROGRAM_NAMES, Command, current_settings
from twistedkv.cli.encoding import key_bytes, key_text
from twistedkv.cli.failures import CommandError

if TYPE_CHECKING:  # slow to import
    from twistedkv.client.transport.channel import Channel

SHELLS: Final = ("bash", "zsh", "fish")

_SEPARATOR: Final = b"/"
_MAX_SHOWN: Final = 100
_TIMEOUT_S: Final = 1.0  # The timeout is short, because the user is waiting at the prompt.
_FILES: Final = 3  # With this exit status, the script completes a file name.
_CONTROL: Final = re.compile(r"[\0-\x1f\x7f-\x9f\ud800-\udfff]")  # The surrogates stand for what cannot be typed.
# The characters that bash interprets outside of quotes, and in each kind of quotes.
_SPECIAL: Final = {"": r"[^\w/.,:=@%+\x80-\U0010ffff-]", '"': r'[$`"\\!]', "'": "'"}


@click.command(cls=Command)
@click.argument("shell", type=click.Choice(SHELLS))
def completion(shell: str) -> None:
    """Print a shell completion script for commands, options and keys.

    \b
    In the current shell:
      bash:  source <(tkv completion bash)
      zsh:   autoload -U compinit; compinit; source <(tkv completion zsh)
      fish:  tkv completion fish | source
    \b
    In every new bash, if the package bash-completion is installed:
      mkdir -p ~/.local/share/bash-completion/completions
      tkv completion bash > ~/.local/share/bash-completion/completions/tkv
    \b
    In every new zsh:
      mkdir -p ~/.zfunc
      tkv completion zsh > ~/.zfunc/_twistedkvctl
      echo 'fpath=(~/.zfunc $fpath); autoload -U compinit; compinit' >> ~/.zshrc
    \b
    In every new fish:
      mkdir -p ~/.config/fish/completions
      tkv completion fish > ~/.config/fish/completions/tkv.fish

    The script also completes the long name, twistedkvctl. bash and fish load it by the name of the command, so for the
    long name, add a link named twistedkvctl or twistedkvctl.fish.
    """
    click.echo((Path(__file__).with_name("completions") / f"tkv.{shell}").read_text(), nl=False)


def print_candidates(root: click.Command, shell: str) -> int:
    """Print a line for each word that can end the command line in ``COMP_TEXT``. Returns the exit status.

    zsh and fish quote what they insert, and show the help after a tab. bash inserts the text as it is, in place of
    ``COMP_TAIL``, which is the part of the word after an open quote, a colon or the like.
    """
    if shell not in SHELLS:
        raise CommandError("the completion script is outdated", hint="save it again; see `tkv completion --help`")
    line = os.environ["COMP_TEXT"]
    (*words, word), _ = _split(line, shell)
    items = ShellComplete(root, {}, PROGRAM_NAMES[0], COMPLETE_VARIABLE).get_completions(words[1:], word)
    if any(item.type != "plain" for item in items):
        return _FILES
    option = "".join(re.findall("^-[^=]*=", word))  # Click completes only the value in --name=value.
    (*_, kept), quote = _split(line.removesuffix(os.environ.get("COMP_TAIL", "")), shell)
    for item in items:
        text = option + item.value
        if _CONTROL.search(text) or (text.startswith("-") and not word and "--" not in words):
            continue  # The command would not get this key, or would take it for an option.
        if shell != "bash":
            click.echo(os.fsencode(f"{text}\t{item.help}" if item.help else text))
        elif text.startswith(kept):
            click.echo(os.fsencode(_quoted_for_bash(text.removeprefix(kept), quote)))
    return 0


def _split(line: str, shell: str) -> tuple[list[str], str]:
    """The words of an unfinished command line without their quoting, and the quote that is still open."""
    escapable = {'"': '$`"\\', "'": "'\\" if shell == "fish" else ""}
    words, quote, chars = [""], "", list(reversed(line.lstrip()))
    while chars:
        char = chars.pop()
        if char == "\\" and (not quote or (chars and chars[-1] in escapable[quote])):
            words[-1] += chars.pop() if chars else ""
        elif char in (quote or "'\""):
            quote = "" if quote else char
        elif quote or char not in " \t\n":
            words[-1] += char
        elif not chars or chars[-1] not in " \t\n":
            words.append("")
    return words, quote


def _quoted_for_bash(text: str, quote: str) -> str:
    """The text to insert after this open quote, if any. A special character gets a backslash outside of the quotes."""
    text = re.sub(_SPECIAL[quote], lambda special: f"{quote}\\{special[0]}{quote}", text)
    # Readline takes a quote at either end for the opening or the closing one.
    return quote * text.startswith(quote) + text + quote * text.endswith(quote)


def complete_key(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    """Complete a key up to the next slash."""
    if context.params.get("arguments"):
        return []  # The argument after the key is a value, or the end of a range.
    found = quietly(context, lambda channel: _next_level(channel, key_bytes(incomplete)))
    return [CompletionItem(key_text(key)) for key in found]


def quietly(context: click.Context, find: Callable[[Channel], Coroutine[Any, Any, list[bytes]]]) -> list[bytes]:
    """Ask the cluster for candidates. Errors are ignored, because messages would garble the prompt."""
    from twistedkv.cli.session import run_connected
    from twistedkv.errors import KVError

    with context.scope(cleanup=False):
        settings = current_settings()
        if settings.user and ":" not in settings.user and settings.password is None:
            return []  # A password prompt would garble the shell's prompt, too.
        try:
            settings.command_timeout = _TIMEOUT_S
            return run_connected(find)
        except KVError, CommandError:
            return []


async def _next_level(channel: Channel, start: bytes) -> list[bytes]:
    """The keys that start with ``start``, each cut off after the next separator."""
    from twistedkv.cli.keyspace.listing import split_key
    from twistedkv.cli.keyspace.scan import RangeScan

    found: dict[bytes, None] = {}
    scan = RangeScan(channel, start, keys_only=True)
    async for page in scan.pages():
        for pair in page:
            name = start + b"".join(split_key(pair.key[len(start) :], _SEPARATOR, 1))
            found[name] = None
        if len(found) >= _MAX_SHOWN:
            break
        if name.endswith(_SEPARATOR) and not scan.is_done:
            scan.skip_past(name)
    return list(found)[:_MAX_SHOWN]
