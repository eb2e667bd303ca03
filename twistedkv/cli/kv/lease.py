"""``lease``: leases, which delete their keys when they expire."""

from typing import TYPE_CHECKING, Final

import click

from twistedkv.cli.arguments import exact_arguments, no_arguments
from twistedkv.cli.command import Group, current_settings, prepare_long_run
from twistedkv.cli.failures import ExitStatus, as_command_error, lease_id_hint, with_lease_id_hint
from twistedkv.cli.output import Fields, Line, header_fields, id_value, json_fields, show, show_confirmation
from twistedkv.cli.session import ask, run_connected
from twistedkv.client import methods
from twistedkv.errors import KVError, LeaseNotFoundError
from twistedkv.gocompat.durations import parse_whole_seconds
from twistedkv.gocompat.words import parse_int
from twistedkv.pb import rpc_pb2 as pb

if TYPE_CHECKING:  # slow to import
    from twistedkv.client.transport.channel import Channel

# etcdctl's lease commands exit with this status if the server refuses a request.
_REFUSED: Final = ExitStatus.BAD_CONNECTION


@click.group(cls=Group)
def lease() -> None:
    """Create, renew and revoke leases. When a lease expires or is revoked, its keys are deleted.

    \b
    Examples:
      tkv lease grant 60
      tkv put --lease=694d5765fc71500b workers/1 busy
      tkv lease keep-alive 694d5765fc71500b
    """


@lease.command(example="lease grant 60")
@exact_arguments("TTL", "lease grant command needs TTL argument")
def grant(ttl: str) -> None:
    """Create a lease that expires after TTL, such as 60 (seconds) or 1h, unless it is renewed."""
    with as_command_error(ValueError, text="bad TTL ({})", status=ExitStatus.BAD_ARGUMENTS):
        ttl_s = parse_whole_seconds(ttl, parse_int)
    with as_command_error(KVError, text="failed to grant lease ({})"):
        response = ask(methods.LEASE_GRANT, pb.LeaseGrantRequest(TTL=ttl_s))
    line = f"lease {response.ID:016x} granted with TTL({response.TTL}s)"
    value = json_fields(response.header) | {"ID": response.ID, "TTL": response.TTL, "Error": ""}
    show(response, [line], value, _lease_fields(response))


@lease.command(example="lease revoke 694d5765fc71500b")
@exact_arguments("ID", "lease revoke command needs 1 argument")
def revoke(text: str) -> None:
    """Revoke a lease and delete its keys."""
    lease_id = _parse_lease_id(text)
    with with_lease_id_hint(text), as_command_error(KVError, text="failed to revoke lease ({})"):
        response = ask(methods.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease_id))
    show_confirmation(response, f"lease {lease_id:016x} revoked")


@lease.command(example="lease timetolive 694d5765fc71500b --keys")
@exact_arguments("ID", "lease timetolive command needs lease ID as argument")
@click.option("--keys", "with_keys", is_flag=True, help="Also print the keys attached to the lease.")
def timetolive(text: str, with_keys: bool) -> None:
    """Show the remaining time of a lease."""
    request = pb.LeaseTimeToLiveRequest(ID=_parse_lease_id(text), keys=with_keys)
    with as_command_error(KVError, status=_REFUSED):
        response = ask(methods.LEASE_TIME_TO_LIVE, request)
    value = {
        "id": response.ID,
        "ttl": response.TTL,
        "granted-ttl": response.grantedTTL,
        "keys": list(response.keys) or None,
    }
    line = _remaining_time(response, with_keys)
    show(response, [line], json_fields(response.header) | value, _lease_fields(response))
    if not response.grantedTTL:
        _show_hint(text)


@lease.command("list")
@no_arguments
def list_leases() -> None:
    """List the IDs of all leases."""
    with as_command_error(KVError, status=_REFUSED):
        response = ask(methods.LEASE_LEASES, pb.LeaseLeasesRequest())
    ids = [lease.ID for lease in response.leases]
    lines = [f"found {len(ids)} leases", *(f"{lease_id:016x}" for lease_id in ids)]
    value = json_fields(response.header) | {"leases": [{"id": lease_id} for lease_id in ids]}
    show(response, lines, value, _lease_fields(response))


@lease.command("keep-alive", example="lease keep-alive 694d5765fc71500b")
@exact_arguments("ID", "lease keep-alive command needs lease ID as argument")
@click.option("--once", is_flag=True, help="Renew the lease once, and exit.")
def keep_alive(text: str, once: bool) -> None:
    """Renew a lease until it is revoked or you press Ctrl-C."""
    lease_id = _parse_lease_id(text)

    async def renew(channel: Channel) -> None:
        from twistedkv.client.concurrency import lease as renewals  # slow to import

        was_found = False
        async for response in renewals.keep_alive(channel, lease_id):
            if response.TTL > 0:
                line = f"lease {response.ID:016x} keepalived with TTL({response.TTL})"
                value = json_fields(response.header) | {"ID": response.ID, "TTL": response.TTL}
                show(response, [line], value, _lease_fields(response))
            elif once:
                raise LeaseNotFoundError
            elif current_settings().write_out == "simple":
                click.echo(f"lease {lease_id:016x} expired or revoked.")
            was_found |= response.TTL > 0
            if not was_found:
                _show_hint(text)
            if once:
                return

    if not once:
        prepare_long_run()
    with with_lease_id_hint(text), as_command_error(KVError, status=_REFUSED):
        run_connected(renew)


def _parse_lease_id(text: str) -> int:
    with as_command_error(
        ValueError, text="bad lease ID arg ({}), expecting ID in Hex", status=ExitStatus.BAD_ARGUMENTS
    ):
        return parse_int(text, 16)


def _show_hint(text: str) -> None:
    if advice := lease_id_hint(text):
        click.echo(f"Hint: {advice}", err=True)


def _remaining_time(response: pb.LeaseTimeToLiveResponse, with_keys: bool) -> Line:
    if response.TTL == -1 and not response.grantedTTL:
        return f"lease {response.ID:016x} already expired"
    granted = f"lease {response.ID:016x} granted with TTL({response.grantedTTL}s), remaining({response.TTL}s)"
    keys = b", attached keys([%s])" % b" ".join(response.keys) if with_keys else b""
    return granted.encode() + keys


def _lease_fields(
    response: pb.LeaseGrantResponse | pb.LeaseKeepAliveResponse | pb.LeaseTimeToLiveResponse | pb.LeaseLeasesResponse,
) -> Fields:
    yield from header_fields(response.header)
    if isinstance(response, pb.LeaseLeasesResponse):
        for lease in response.leases:
            yield "ID", id_value(lease.ID, "016x")
        return
    yield "ID", id_value(response.ID, "016x")
    yield "TTL", response.TTL
    if isinstance(response, pb.LeaseTimeToLiveResponse):
        yield "GrantedTTL", response.grantedTTL
        for key in response.keys:
            yield "Key", key
