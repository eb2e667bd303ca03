"""The servers that a command uses, and which of them do not answer."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from twistedkv.admin.servers import get_status, newest_of
from twistedkv.cli.failures import as_command_error
from twistedkv.client import methods
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.client.transport.fanout import Answers, ask_all
from twistedkv.errors import KVError, NotServingError
from twistedkv.pb import rpc_pb2 as pb

if TYPE_CHECKING:  # slow to import
    from twistedkv.client.transport.channel import Channel


_CLUSTER: Final = "twistedkv.cluster"


def cluster_option[F: Callable[..., Any]](command: F) -> F:
    """Add ``--cluster``, which may precede or follow a subcommand."""

    def remember(context: click.Context, option: click.Parameter, value: bool) -> None:
        context.meta[_CLUSTER] = value or context.meta.get(_CLUSTER, False)

    text = "Use all members of the cluster instead of --endpoints."
    return click.option("--cluster", is_flag=True, expose_value=False, callback=remember, help=text)(command)


async def selected_endpoints(channel: Channel) -> Sequence[Endpoint]:
    """The endpoints that the user has specified, or with ``--cluster`` those of all members."""
    if not click.get_current_context().meta[_CLUSTER]:
        return channel.selected_endpoints
    with as_command_error(KVError, text="failed to fetch endpoints from etcd cluster member list: {}"):
        response = await channel.unary(methods.MEMBER_LIST, pb.MemberListRequest(linearizable=True))
    for member in response.members:
        # Without this message, success on the other members would look like success on the whole cluster.
        if not member.clientURLs:
            click.echo(f"Skipping member {member.ID:x}, which has not started yet", err=True)
    return [Endpoint.parse(url) for member in response.members for url in member.clientURLs]


def print_errors(wanted: str, errors: Answers[KVError]) -> None:
    """Print which servers did not return what was ``wanted``, such as "status"."""
    for endpoint, error in errors:
        reason = "this is a standby" if error.text == NotServingError.text else error.text.removeprefix(f"{endpoint}: ")
        click.echo(f"Failed to get the {wanted} of endpoint {endpoint} ({reason})", err=True)


async def newest_server(channel: Channel) -> Endpoint:
    """The server with the newest data.

    Prints which servers do not answer, because they may have newer data.

    Raises:
        KVError: none of them answers.
    """
    answers, errors = await ask_all(channel, channel.known_endpoints, get_status, wait_for_ready=False)
    print_errors("status", errors)
    if not answers:
        raise errors[0][1]
    return newest_of(answers)
