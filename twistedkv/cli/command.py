"""Parses command lines as etcdctl does.

Options may precede or follow the command's name, flags may be written as ``--name=true`` and ``--name=false``, and
command names may be abbreviated.
"""

import importlib
import re
from collections.abc import Callable, Sequence
from inspect import cleandoc
from typing import Any, Final, NamedTuple

import click
from click.shell_completion import CompletionItem

from twistedkv.cli.encoding import key_bytes
from twistedkv.cli.options import FORMATS, GLOBAL_OPTIONS, GlobalSettings

PROGRAM_NAMES: Final = ("twistedkvctl", "tkv")
COMPLETE_VARIABLE: Final = "_TWISTEDKVCTL_COMPLETE"  # A completion script sets it to the name of its shell.

_AFTER_DASHES: Final = "twistedkv.after_dashes"
# These are not dashes in Unicode: minus signs, the hyphen bullet, a line, and what a Japanese keyboard types for "-".
_LIKE_DASHES: Final = "\u2212\u02d7\u2043\u2500\u30fc"
# The option to suggest for each option of other programs, such as etcdctl for the v2 API.
_FOREIGN_OPTIONS: Final = {
    "--recursive": "--prefix",
    "--ca-file": "--cacert",
    "--port": "--endpoints",
    **dict.fromkeys(("--database", "--backend", "--db"), "--storage"),
}


class Command(click.Command):
    """A command that also accepts the global options, in all notations of Go's flags.

    Args:
        example: a command line for the end of the help, without the name of the program.
    """

    def __init__(self, *args: Any, example: str = "", **kwargs: Any) -> None:
        if example and kwargs.get("help"):  # `python -OO` removes docstrings, and thus the help.
            kwargs["help"] = f"{cleandoc(kwargs['help'])}\n\n\b\nExample:\n  tkv {example}"
        super().__init__(*args, **kwargs)
        own = {name for parameter in self.params for name in parameter.opts}
        self.params += [option.without_environment for option in GLOBAL_OPTIONS if not own & set(option.opts)]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        at = args.index("--") if "--" in args else len(args)
        ctx.meta[_AFTER_DASHES] = args[at + 1 :] if "--" in args else None
        return self._parse(ctx, args[:at], args[at:])

    def _parse(self, ctx: click.Context, own: list[str], rest: list[str]) -> list[str]:
        """Let click parse the words that may be this command's options, followed by the ``rest``."""
        self._refuse_pasted_options(ctx, own)
        try:
            return super().parse_args(ctx, [*self._normalize(own), *rest])
        except click.NoSuchOption as error:
            meant = _FOREIGN_OPTIONS.get(error.option_name)
            if meant in self._options(ctx):
                raise click.UsageError(f"{error.message} Did you mean {meant!r}?", ctx) from None
            raise click.UsageError(error.format_message() + self._advice_on_dashes(ctx), ctx) from None

    def _options(self, ctx: click.Context) -> dict[str, click.Option]:
        options = [param for param in self.get_params(ctx) if isinstance(param, click.Option)]
        return {name: option for option in options for name in (*option.opts, *option.secondary_opts)}

    def _refuse_pasted_options(self, ctx: click.Context, args: Sequence[str]) -> None:
        """Refuse an option with a typographic dash. As the end of a range, it would make ``del`` delete most keys."""
        if ctx.resilient_parsing or all(map(str.isascii, args)):
            return
        options, words = self._options(ctx), iter(args)
        metavars = iter(" ".join(self.collect_usage_pieces(ctx)).split()[1:])
        for word in words:
            if word in options and not options[word].is_flag:
                next(words, None)  # An option's value may be any text.
            elif (meant := _pasted_option(word)) in options or (meant := _FOREIGN_OPTIONS.get(meant, "")) in options:
                text = f"An option has a typographic dash or space. Type {meant} again, with ASCII hyphens and spaces."
                raise click.UsageError(text + self._advice_on_dashes(ctx), ctx)
            elif not word.startswith("-") and next(metavars, "") == "[PROGRAM":
                return  # The remaining words are the arguments of the program, which `lock` takes without "--".

    def _advice_on_dashes(self, ctx: click.Context) -> str:
        """The end of a message about a word that looks like an option, but may be meant as an argument."""
        usage = " ".join(self.collect_usage_pieces(ctx)[1:])
        if "PROGRAM" in usage:
            return ' Write "--" before a program with options.'
        takes_arguments = usage and not isinstance(self, click.Group)
        return ' If it is an argument, write "--" before it, after all options.' if takes_arguments else ""

    def _normalize(self, args: Sequence[str]) -> list[str]:
        """Rewrite the notations that click does not accept: ``--flag=true``, ``--flag=false`` and ``-w=json``."""
        options = {name: param for param in self.params if isinstance(param, click.Option) for name in param.opts}
        normalized = []
        for arg in args:
            name, equals, value = arg.partition("=")
            option = options.get(name) if equals else None
            if option is None or (name.startswith("--") and not option.is_flag):
                normalized.append(arg)
            elif not option.is_flag:
                normalized += (name, value)
            else:
                from twistedkv.gocompat.forms import parse_bool  # seldom needed

                try:
                    is_set = parse_bool(value)
                except ValueError:
                    raise click.UsageError(f"invalid argument {value!r} for {name!r}: not true or false") from None
                if is_set:
                    normalized.append(name)
                else:
                    normalized += option.secondary_opts[:1]
        return normalized


class Group(Command, click.Group):
    """A command with subcommands, such as ``member``. A subcommand's options may precede its name."""

    command_class = Command

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        # parse_args() prints the help itself, so that this also works after options.
        super().__init__(*args, no_args_is_help=False, **kwargs)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        own, rest = self._split_options(ctx, args)
        args = self._parse(ctx, own, rest)
        if not rest and not ctx.resilient_parsing:
            click.echo(ctx.get_help())
            ctx.exit()
        return args

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name = self._full_name(ctx, args[0])
        if name is None and not ctx.resilient_parsing:
            self._refuse_pasted_options(ctx, args[:2])  # The first word may be the value of the second.
            meant = _pasted_option(args[0])  # This may be an option of a subcommand.
            advice = f" If it is the option {meant}, use ASCII hyphens." if meant else self._suggestion(ctx, args[0])
            raise click.UsageError(f"No such command {args[0]!r}.{advice}", ctx)
        return super().resolve_command(ctx, [name or args[0], *args[1:]])

    def _full_name(self, ctx: click.Context, typed: str) -> str | None:
        """The subcommand with this name, or the only one that it abbreviates, as in ``etcdctl compact 5``."""
        names = self.list_commands(ctx)
        if typed in names:
            return typed
        found = [name for name in names if typed and name.startswith(typed) and self._may_be_abbreviated(name)]
        return found[0] if len(found) == 1 else None

    def _may_be_abbreviated(self, name: str) -> bool:
        return True

    def _suggestion(self, ctx: click.Context, typed: str) -> str:
        from difflib import get_close_matches  # seldom needed

        names = self.list_commands(ctx)
        likely = [name for name in names if typed and name.startswith(typed)] or get_close_matches(typed, names)
        return f" Did you mean {' or '.join(map(repr, likely))}?" if likely else ""

    def _split_options(self, ctx: click.Context, args: Sequence[str]) -> tuple[list[str], list[str]]:
        """Separate the options of this group from the rest, and move the subcommand's name to the front of the rest.

        Options before that name may belong to the subcommand, and it is not known here whether they take a value. Like
        etcdctl, assume that the next word is the value, unless the option contains ``=``. If that leaves no subcommand,
        which etcdctl rejects, assume that the name of a subcommand is not a value: ``--prefix get a``.

        Source: cobra ``command.go``, stripFlags.
        """

        def is_value(word: str) -> bool:
            return not word.startswith("-") and self._full_name(ctx, word) is None

        own, others, rest = self._read_options(ctx, args, lambda word: True)
        if others and not (rest and self._full_name(ctx, rest[0])):
            own, others, rest = self._read_options(ctx, args, is_value)
        if not rest or rest[0] == "--":
            return [*own, *others], rest  # Click rejects the other options as unknown.
        return own, [rest[0], *others, *rest[1:]]

    def _read_options(
        self, ctx: click.Context, args: Sequence[str], is_value: Callable[[str], bool]
    ) -> tuple[list[str], list[str], list[str]]:
        """Read the options at the beginning. Returns those of this group, the others, and the remaining arguments.

        ``is_value`` tells whether a word after an unknown option is its value.
        """
        known = self._options(ctx)
        own: list[str] = []
        others: list[str] = []
        at = 0
        while at < len(args) and args[at].startswith("-") and args[at] not in ("-", "--"):
            name = args[at].partition("=")[0] if args[at].startswith("--") else args[at][:2]
            option = known.get(name)
            end = at + 1
            # Otherwise the argument contains its value: --name=value, -n=value, -nvalue.
            if name == args[at] and end < len(args):
                if isinstance(option, click.Option):
                    end += not option.is_flag
                else:
                    end += is_value(args[end])
            (others if option is None else own).extend(args[at:end])
            at = end
        return own, others, list(args[at:])


def _pasted_option(word: str) -> str:
    """The name of the option that a word would be with ASCII hyphens and letters; "" if that changes nothing."""
    import unicodedata  # seldom needed

    typed = key_bytes(word).decode(errors="replace").partition("=")[0]
    visible = "".join(char for char in typed if unicodedata.category(char) != "Cf").strip()
    first = re.split(r"[^\S ]", visible)[0]  # The shell does not split words at a no-break space.
    plain = unicodedata.normalize("NFKC", first).partition("=")[0]
    plain = "".join("-" if unicodedata.category(char) == "Pd" or char in _LIKE_DASHES else char for char in plain)
    if typed.isascii() or not plain.startswith("-"):
        return ""
    name = plain.lstrip("-")
    return f"-{name[0]}" if len(name) == 1 or name in [f"w{form}" for form in FORMATS] else f"--{name}"


def arguments_after_dashes() -> list[str] | None:
    """The current command's arguments after ``--``; None if there is no ``--``."""
    after: list[str] | None = click.get_current_context().meta[_AFTER_DASHES]
    return after


class LazyCommand(NamedTuple):
    """Where to find a command, and its description in the list of commands."""

    location: str  # The location is "module:attribute", relative to this package.
    summary: str  # The first line of its help.
    section: str  # The heading under which the list of commands shows it.
    may_be_abbreviated: bool = True


class LazyGroup(Group):
    """A group that imports each command when it is used. ``synonyms`` maps a typed word to the command to suggest."""

    def __init__(self, *args: Any, entries: dict[str, LazyCommand], synonyms: dict[str, str], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.entries = entries
        self._synonyms = synonyms

    def _may_be_abbreviated(self, name: str) -> bool:
        return self.entries[name].may_be_abbreviated

    def _suggestion(self, ctx: click.Context, typed: str) -> str:
        word = typed.lower()  # Redis' commands are written in capitals.
        if word == "kv":  # Consul users type `consul kv put`.
            return " Leave it out, as in 'put', 'get' and 'del'."
        meant = word if word in self.entries else self._synonyms.get(word)
        return f" Did you mean {meant!r}?" if meant else super()._suggestion(ctx, typed)

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self.entries)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        entry = self.entries.get(cmd_name)
        if entry is None:
            return None
        module, _, attribute = entry.location.partition(":")
        command: click.Command = getattr(importlib.import_module(f"twistedkv.cli.{module}"), attribute)
        return command

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        names = [name for name in self.entries if name.startswith(incomplete)]
        items = [CompletionItem(name, help=self.entries[name].summary) for name in names]
        # Group.shell_complete() would import every command.
        return items + click.Command.shell_complete(self, ctx, incomplete)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self.format_commands(ctx, formatter)  # The commands come first, because users look for a command.
        own = [param for param in self.get_params(ctx) if param not in GLOBAL_OPTIONS]
        with formatter.section("Options"):
            formatter.write_dl([record for param in own if (record := param.get_help_record(ctx))])
            for line in _synopsis_of_global_options(ctx, formatter.width - formatter.current_indent):
                formatter.write(f"{' ' * formatter.current_indent}{line}\n")

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        sections: dict[str, list[tuple[str, str]]] = {}
        for name, entry in self.entries.items():
            sections.setdefault(entry.section, []).append((name, entry.summary))
        for title, rows in sections.items():
            with formatter.section(title):
                formatter.write_dl(rows)


def _synopsis_of_global_options(ctx: click.Context, width: int) -> list[str]:
    """The global options' names and defaults, for those who search the help. ``tkv options`` explains them."""
    with_values, flags, with_defaults = [], [], []
    for option in GLOBAL_OPTIONS:
        usage, text = option.get_help_record(ctx) or ("", "")
        usage = usage.replace(", ", " / ")
        _, _, default = text.partition("[default: ")
        if default:
            with_defaults.append(f"{usage}  [default: {default}")
        elif option.is_flag:
            flags.append(usage)
        else:
            with_values.append(usage)
    return [*_filled(with_values, width), *_filled(flags, width), *with_defaults]


def _filled(items: Sequence[str], width: int) -> list[str]:
    """Lines with as many whole items as fit, separated by commas."""
    lines: list[str] = []
    for item in items:
        if lines and len(f"{lines[-1]}, {item}") <= width:
            lines[-1] += f", {item}"
        else:
            lines.append(item)
    return lines


def prepare_long_run(*modules: str, draws: bool = False) -> None:
    """Import all that the command may need, so that it survives an upgrade.

    Args:
        modules: those that a dependency imports late.
        draws: whether the command shows a progress bar or a live table.
    """
    from twistedkv.app.process.lateimports import import_ahead

    import_ahead(*modules, without=() if draws else ("rich",))


def current_settings() -> GlobalSettings:
    """The global options of the current command line."""
    return click.get_current_context().find_object(GlobalSettings) or GlobalSettings()
