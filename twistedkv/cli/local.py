"""Commands that need no server: ``version``, ``help``, ``options``, ``manual`` and ``cluster``."""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

import click

import twistedkv
from twistedkv.cli.arguments import no_arguments
from twistedkv.cli.command import PROGRAM_NAMES, Command, prepare_long_run
from twistedkv.cli.options import GLOBAL_OPTIONS, UserPath

API_VERSION = "3.7"  # etcdctl reports this version.


@click.command(cls=Command)
@no_arguments
def version() -> None:
    """Show the client and API versions."""
    click.echo(f"twistedkvctl version: {twistedkv.__version__}")
    click.echo(f"API version: {API_VERSION}")


@click.command("help", cls=Command)
@click.argument("names", nargs=-1, metavar="[COMMAND|PAGE|MESSAGE] [WORD]...")
def show_help(names: tuple[str, ...]) -> None:
    """Show the help of a command, or a page of the manual.

    WORDs name a subcommand, or select the section of a page that has them in its title or its text. An error MESSAGE,
    or any other text of several words, is looked up in the whole manual. Without arguments, lists all commands and
    pages.

    \b
    Examples:
      tkv help snapshot save
      tkv help tutorial
      tkv help clustering quorum
      tkv help 'space exceeded'
    """
    from twistedkv.cli.manual import pages, search

    if names and (name := pages.page_name(names[0])):
        search.show_in_page(name, names[1:])
        return
    context = click.get_current_context().find_root()
    for number, typed in enumerate(names):
        if isinstance(context.command, click.Group):
            try:
                name, command, _ = context.command.resolve_command(context, [typed])
            except click.UsageError as error:
                search.show_instead_of_command(names, number, error)
                return
            if command is not None:  # Otherwise resolve_command() has raised an error.
                context = click.Context(command, info_name=name, parent=context)
    if names:
        click.echo(context.get_help())
        return
    formatter = context.make_formatter()
    with formatter.section("Pages of the manual"):
        formatter.write_dl([(page, pages.sections(page)[0].title) for page in pages.pages()])
    hint = "Read one with `tkv help PAGE [WORD]...`, or look up an error with `tkv help 'MESSAGE'`."
    pages.print_or_page(f"{context.get_help()}\n\n{formatter.getvalue()}\n{hint}\n")


@click.command(cls=Command)
def options() -> None:
    """List the global options."""
    context = click.get_current_context()
    formatter = context.make_formatter()
    formatter.write_text(
        "Every command accepts these options. They can also be set by environment variables, for example "
        "--dial-timeout by TWISTEDKVCTL_DIAL_TIMEOUT or ETCDCTL_DIAL_TIMEOUT."
    )
    with formatter.section("Global options"):
        formatter.write_dl([option.get_help_record(context) or ("", "") for option in GLOBAL_OPTIONS])
    click.echo(formatter.getvalue(), nl=False)


@click.command(cls=Command)
@click.option(
    "--directory",
    default="data-cluster",
    show_default=True,
    type=UserPath(file_okay=False, path_type=Path),
    help="Directory for data, logs and certificates.",
)
@click.option(
    "--port",
    type=click.IntRange(1, 65530),
    help="First of six consecutive ports, instead of 2379, 2380, 22379, 22380, 32379 and 32380.",
)
def cluster(directory: Path, port: int | None) -> None:
    """Run a three-member test cluster on this machine.

    Prints how to connect to it, and how to kill and restart a member. Members that are already running keep running.
    Ctrl-C stops all members and keeps their data. For a cluster on several machines, see `tkv help clustering`.
    """
    from twistedkv.app.pki.files.directory import CertificateFileError
    from twistedkv.cli.localcluster import LocalCluster, LocalClusterError

    prepare_long_run()
    try:
        LocalCluster(directory, port, click.echo).run()
    except (LocalClusterError, CertificateFileError, OSError) as error:
        click.echo(f"twistedkvctl: {error}", err=True)
        sys.exit(1)


@click.command(cls=Command)
@click.argument("directory", type=UserPath(file_okay=False, path_type=Path))
def manual(directory: Path) -> None:
    """Write man pages for all commands to DIRECTORY. Each has two names, such as tkv-put and twistedkvctl-put.

    \b
    Example:
      tkv manual ~/.local/share/man/man1
      man -M ~/.local/share/man tkv-snapshot-restore

    Without -M, man searches this directory only if ~/.local/bin is in PATH.
    """
    directory.mkdir(parents=True, exist_ok=True)
    name, short = PROGRAM_NAMES
    root = click.get_current_context().find_root().command.make_context(name, [], resilient_parsing=True)
    pages = list(_pages(root))
    for page, text in pages:
        path = directory / f"{page}.1"
        path.write_text(text, encoding="utf-8")
        link = directory / path.name.replace(name, short, 1)
        link.unlink(missing_ok=True)
        link.symlink_to(path.name)
    click.echo(f"Wrote {len(pages)} pages to {directory}.")


def _pages(context: click.Context) -> Iterator[tuple[str, str]]:
    """The names and texts of the pages of a command and its subcommands."""
    name = context.command_path.replace(" ", "-")
    yield name, _page(name, context)
    if isinstance(context.command, click.Group):
        for subcommand in context.command.list_commands(context):
            command = context.command.get_command(context, subcommand)
            if command is not None and not command.hidden:
                yield from _pages(click.Context(command, info_name=subcommand, parent=context))


def _page(name: str, context: click.Context) -> str:
    command = context.command
    options = [record for param in command.get_params(context) if (record := param.get_help_record(context))]
    lines = [
        f'.TH "{name.upper()}" "1" "" "twistedkv {twistedkv.__version__}"',
        ".SH NAME",
        f"{name} \\- {escaped(command.get_short_help_str(limit=200))}",
        ".SH SYNOPSIS",
        escaped(" ".join([context.command_path, *command.collect_usage_pieces(context)])),
        ".SH DESCRIPTION",
        *_paragraphs(command.help or ""),
    ]
    if options:
        lines.append(".SH OPTIONS")
    for flags, text in options:
        lines += [".TP", f"\\fB{escaped(flags)}\\fR", escaped(text)]
    if isinstance(command, click.Group):
        lines += [".SH SEE ALSO", ", ".join(f"\\fB{name}-{child}\\fR(1)" for child in command.list_commands(context))]
    return "\n".join([*lines, ""])


def _paragraphs(text: str) -> Iterator[str]:
    """The help of a command. Examples are marked by ``\\b`` and keep their line breaks."""
    for paragraph in text.split("\n\n"):
        yield ".PP"
        first, *lines = paragraph.splitlines()
        if "\b" in first:
            yield from (".nf", *map(escaped, lines), ".fi")
        else:
            yield escaped(" ".join(paragraph.split()))


def escaped(text: str) -> str:
    """Text for a man page, without special characters."""
    text = text.replace("\\", "\\e").replace("-", "\\-").replace("\b", "")
    return re.sub(r"(?m)^([.'])", r"\\&\1", text)
