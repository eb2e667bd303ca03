"""``ui``: the console in the browser."""

import os
import sys
import webbrowser
from contextlib import suppress
from threading import Thread
from time import time as wall_time  # noqa: TID251 - for the Date field of responses

import click
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError

from twistedkv.cli.command import Command, current_settings, prepare_long_run
from twistedkv.cli.connections.target import CommandTarget
from twistedkv.cli.failures import CommandError
from twistedkv.cli.session import connected
from twistedkv.client import methods
from twistedkv.client.config.target import profile_name
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import PermissionDeniedError
from twistedkv.pb.rpc_pb2 import RangeRequest


def _has_screen() -> bool:
    """Whether a browser can open a window. Otherwise, Python would start one in the terminal, if there is any."""
    return sys.platform in ("darwin", "win32") or any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY")))


async def _check_connection(channel: Channel) -> None:
    """Let the command fail if its options are wrong, which cannot be changed in the page.

    A serializable read needs no leader, so the page can also show a cluster that has none.
    """
    with suppress(PermissionDeniedError):  # This error shows that the user exists.
        await channel.unary(methods.RANGE, RangeRequest(key=b"\0", serializable=True, count_only=True))


@click.command(cls=Command, example="ui --read-only")
@click.option("--port", type=click.IntRange(0, 65535), default=0, help="Listen on this port instead of a free one.")
@click.option("--no-open", is_flag=True, help="Only print the address, without opening a browser.")
@click.option("--read-only", is_flag=True, help="Reject all changes.")
@connected
async def ui(channel: Channel, port: int, no_open: bool, read_only: bool) -> None:
    """Open the web console in a browser.

    Serves the console on this machine until you press Ctrl-C. The console connects with the certificates and the user
    from the command line or the current profile, so the browser needs no credentials.
    """
    from twistedkv.cli.admin.whoami import user_of
    from twistedkv.console.server import ConsoleServer
    from twistedkv.console.sessions import ConsoleSession

    prepare_long_run()
    await _check_connection(channel)

    def log_failure(error: BaseException, path: str) -> None:
        click.echo(f"{path} failed: {error!r}", err=True)

    user = await user_of(channel, CommandTarget.of(current_settings()))
    session = ConsoleSession(channel, user, read_only, name=profile_name(current_settings()))
    server = ConsoleServer(session, channel.reactor, wall_time, log_failure)
    try:
        server.start(port)
    except CannotListenError as error:
        reason = error.socketError.strerror
        raise CommandError(f"cannot listen on port {port}: {reason}", hint="choose another --port") from None
    try:
        click.echo(server.url)
        if not _has_screen():
            forwarding = f"ssh -L {server.port}:127.0.0.1:{server.port} HOST"
            click.echo(f"Only this machine can open it. On another one, first run `{forwarding}`.", err=True)
        click.echo("Press Ctrl-C to stop.", err=True)
        if not no_open and _has_screen():
            # Some browsers block the thread until they are closed.
            Thread(target=webbrowser.open, args=[server.url_for_browser()], daemon=True).start()
        await Deferred()  # Wait until Ctrl-C cancels the command.
    finally:
        for warning in await server.stop():
            click.echo(warning, err=True)
