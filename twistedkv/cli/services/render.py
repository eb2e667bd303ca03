"""``render``: writes a file from keys and services, and keeps it current."""

import os
import re
import sys
from collections.abc import Sequence
from pathlib import Path

import click

from twistedkv.agent.supervisor import find_program
from twistedkv.agent.templates import Template
from twistedkv.agent.templates.output import OutputFile
from twistedkv.agent.templates.renderer import follow_until_stopped, render_once
from twistedkv.cli.command import Command, prepare_long_run
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.options import UserPath
from twistedkv.cli.services.log import log_to_terminal
from twistedkv.cli.services.options import NonNegativeDuration, program_argument, settle_option
from twistedkv.cli.session import connected
from twistedkv.client.transport.channel import Channel


def _octal(_: click.Context, __: click.Parameter, text: str | None) -> int | None:
    if text is None:
        return None
    if not re.fullmatch("0?[0-7]{3}", text):
        raise click.BadParameter(f"{text!r} is not a mode such as 640 or 0600")
    return int(text, 8)


@click.command(
    "render", cls=Command, example="render web.conf.j2 /etc/nginx/conf.d/web.conf --watch -- nginx -s reload"
)
@click.argument("template", type=UserPath(exists=True, dir_okay=False, path_type=Path))
@click.argument("output", type=UserPath(dir_okay=False, allow_dash=True))
@program_argument
@click.option("--watch", is_flag=True, help="Render again when keys or the template change, and on SIGHUP.")
@click.option(
    "--check",
    default="",
    metavar="COMMAND",
    help="Shell command that validates the new file. If it contains {} for the file name, it runs before the file is "
    "replaced.",
)
@click.option(
    "--mode",
    metavar="OCTAL",
    callback=_octal,
    help="Mode of the file, such as 640, instead of the old one.",
)
@settle_option
@click.option(
    "--timeout",
    "timeout_s",
    type=NonNegativeDuration(),
    default="30s",
    show_default=True,
    help="Timeout for the check and the program.",
)
@connected
async def render_command(
    channel: Channel,
    /,
    template: Path,
    output: str,
    program: Sequence[str],
    watch: bool,
    check: str,
    mode: int | None,
    **times: float,
) -> None:
    """Render a template to a file, and keep it up to date.

    The file is replaced only if it differs, and PROGRAM then runs. If the template, the check or the program fails, the
    old file is kept or restored. If there was no old file, the new one is kept even if the program fails. If tkv is
    killed before the program has run, it runs the program at its next start. If OUTPUT is "-", the result goes to
    standard output.

    The template uses Jinja2, and can call key(NAME, DEFAULT), keys(PREFIX), service(NAME, TAG) and services(), which
    all see the same revision, env(NAME, DEFAULT), and the filters json, yaml, shell, base64, from_json and from_base64.
    It can include files from its directory. Errors show *** instead of values.

    A line that has only {% ... %} tags and comments is removed, except for {% raw %}. A line with text keeps its
    newline, unless -%} removes it. A line that begins with a tag and ends with text loses its indentation, unless the
    tag begins with {%+. Jinja2 treats {# as the start of a comment, so put a shell's ${#list} between {% raw %} and {%
    endraw %}.

    These templates write a binary file, from a Base64 value and from a raw binary value:

    \b
      {{ key("keystore") | from_base64 -}}
      {{ key("keystore") | base64 | from_base64 -}}
    """
    log_to_terminal()
    if output == "-":
        if watch or check or program or mode is not None:
            raise CommandError(
                "--watch, --check, --mode and a program require a file as OUTPUT", ExitStatus.BAD_ARGUMENTS
            )
        sys.stdout.buffer.write(await render_once(channel, Template(template)))
        return
    path = Path(os.path.realpath(output))  # If the output is a symbolic link, replace its target and keep the link.
    if Path(output).suffix in (".j2", ".jinja", ".jinja2"):
        raise CommandError(f"{output} looks like a template, which is the first argument", ExitStatus.BAD_ARGUMENTS)
    if path == template.resolve() or (os.path.lexists(path) and not path.is_file()):
        raise CommandError(f"{output} cannot be replaced; name another file, or -", ExitStatus.BAD_ARGUMENTS)
    if not os.path.isdir(path.parent):
        raise CommandError(f"cannot find the directory {path.parent}; create it first", ExitStatus.IO)
    if not (os.access(path.parent, os.W_OK) or os.access(path, os.W_OK)):
        raise CommandError(f"cannot write in the directory {path.parent}", ExitStatus.IO)
    if program:
        find_program(program[0])
    file = OutputFile(
        path=path, reactor=channel.reactor, check=check, reload=program, timeout_s=times["timeout_s"], mode=mode
    )
    if watch:
        prepare_long_run("jinja2.debug")
        await follow_until_stopped(channel, Template(template), file, times["settle_s"])
    else:
        await file.write(await render_once(channel, Template(template)))
