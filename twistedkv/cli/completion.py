"""Shell completion of commands, options and the keys in the cluster."""

import os
import re
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final

import click
from click.shell_completion import CompletionItem, get_completion_class

from twistedkv.cli.command import PROGRAM_NAMES, Command, complete_variable, current_settings
from twistedkv.cli.failures import CommandError

if TYPE_CHECKING:  # slow to import
    from twistedkv.client.transport.channel import Channel

SHELLS: Final = ("bash", "zsh", "fish")

_SEPARATOR: Final = b"/"
_MAX_SHOWN: Final = 100
_TIMEOUT_S: Final = 1.0  # The timeout is short, because the user is waiting at the prompt.
# bash appends a space to a single candidate, but a key that ends with a separator is not complete.
_ADD_PLAIN: Final = "COMPREPLY+=($value)"
_KEEP_OPEN: Final = f"{_ADD_PLAIN}\n            [[ $value == */ ]] && compopt -o nospace"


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
    root = click.get_current_context().find_root()
    kind = get_completion_class(shell)
    if kind is None:
        raise CommandError(f"no completion script for {shell}")
    name, short = PROGRAM_NAMES
    script = kind(root.command, {}, name, complete_variable(name)).source().replace(_ADD_PLAIN, _KEEP_OPEN)
    # This changes only the script for fish.
    script = script.replace(f"--command {name}", f"--command {name} --command {short}")
    click.echo(re.sub(rf"(?m)^(.*comp(?:lete|def) (?:.* )?{name})$", rf"\1 {short}", script))


def complete_key(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    """Complete a key up to the next slash."""
    if context.params.get("arguments"):
        return []  # The argument after the key is a value, or the end of a range.
    found = quietly(context, lambda channel: _next_level(channel, os.fsencode(incomplete)))
    return [CompletionItem(os.fsdecode(key)) for key in found]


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
