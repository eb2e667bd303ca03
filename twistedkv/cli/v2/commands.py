"""``v2``: copies keys of the v2 API to the v3 API and back, and deletes them."""

import sys
from collections.abc import Callable
from contextlib import aclosing
from functools import partial
from typing import Any, Final
from urllib.parse import quote

import click

from twistedkv.admin.servers import get_cluster_status
from twistedkv.cli.command import Group
from twistedkv.cli.encoding import key_bytes
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.keyspace.diff import show_secrets_option
from twistedkv.cli.keyspace.review import (
    AGAIN,
    PlanReview,
    ReviewFlags,
    ReviewMessages,
    live_leases_option,
    show_all_option,
)
from twistedkv.cli.session import connected
from twistedkv.cli.terminal import prompting
from twistedkv.cli.v2.client import V2Client, current_endpoint, is_text
from twistedkv.cli.v2.copying import SkippedKeys, V2Importer, plan_export
from twistedkv.client.transport.channel import Channel
from twistedkv.state.cluster.versions import major_minor
from twistedkv.text.plurals import counted

_NO_V2_API: Final = (3, 6)  # etcd has no v2 API since this version.
_HIDDEN: Final = (
    "etcd does not list hidden keys, whose names begin with an underscore. Name them to {verb} them, as in "
    "`tkv v2 {verb} /_name`."
)

_COPY_OPTIONS: Final = (
    click.option("--prefix", default="", help="Prefix of the v3 keys, which is followed by the v2 path."),
    click.option("-y", "--yes", is_flag=True, help="Copy without a preview or confirmation."),
    click.option("--dry-run", is_flag=True, help="Only show what would change."),
    live_leases_option,
    click.option("--without-leases", is_flag=True, help="Skip keys that have a live lease without an error."),
    show_all_option,
    show_secrets_option,
)


def _copy_options(command: Callable[..., Any]) -> Callable[..., Any]:
    for option in reversed(_COPY_OPTIONS):
        command = option(command)
    return command


def _review(verb: str, skipped: SkippedKeys, without_leases: bool, **flags: Any) -> PlanReview:
    return PlanReview(
        ReviewMessages(verb=verb), ReviewFlags(with_leases=False if without_leases else None, **flags), skipped.report
    )


@click.group(cls=Group)
def v2() -> None:
    """Copy keys between the legacy v2 API and v3.

    Works with twistedkv, and with etcd 3.5 started with --enable-v2. Keys of the two APIs are independent of each
    other. If authentication is enabled, twistedkv requires the role root, unless it was started with --enable-v2=true.
    """


@v2.command()
@click.argument("key", default="/")
@_copy_options
@connected
async def export(channel: Channel, /, key: str, prefix: str, **flags: Any) -> ExitStatus:
    """Copy v2 keys to v3 keys.

    Copies KEY, or all keys below the directory KEY. The v2 key /a/b becomes the v3 key /a/b with the same value, as
    with `etcdctl migrate`. A key with a TTL gets a lease for the remaining time. Users and roles are not copied.

    Stop the programs that change v2 keys first. Shows what would change, and asks before copying. The v2 keys are kept.
    To resume after an interruption, repeat the command.

    \b
    Examples:
      tkv v2 export
      tkv v2 export /config --prefix=/old
    """
    top = _path_of(key)

    async with aclosing(V2Client(channel, await current_endpoint(channel))) as client:
        skipped = SkippedKeys()
        make_plan = partial(plan_export, client.keys(top), _without_slash(prefix), skipped)
        status = await _review("export", skipped, **flags).run(channel, make_plan)
        if top == "/" and not await client.lists_hidden():
            click.echo(_HIDDEN.format(verb="export"))
        return status


@v2.command("import")
@_copy_options
@click.option("--keep-index", is_flag=True, help="Do not raise the v2 index, because the numbered keys are no queue.")
@connected
async def import_(channel: Channel, /, prefix: str, keep_index: bool, **flags: Any) -> ExitStatus:
    """Copy v3 keys to v2 keys.

    Copies all v3 keys whose name is a path such as /a/b after PREFIX. The path becomes the v2 key. A key with a lease
    gets its remaining time as TTL. An existing v2 key with a TTL counts as a key with a live lease.

    If POST has numbered some keys, the v2 index is first raised to their highest number, so that new keys sort last.

    Shows what would change, and asks before copying. Other v2 keys are kept. To resume after an interruption, repeat
    the command.

    \b
    Examples:
      tkv v2 import --prefix=/old
    """
    connect = partial(V2Client, channel, await current_endpoint(channel))
    skipped = SkippedKeys()
    review = _review("import", skipped, **flags)
    async with aclosing(V2Importer(channel, connect, _without_slash(prefix), review, skipped)) as importer:
        await _check_versions(channel, importer.clients[0])
        return await importer.run(keep_index)


@v2.command()
@click.argument("key", default="/")
@click.option("-y", "--yes", is_flag=True, help="Delete without asking.")
@connected
async def delete(channel: Channel, key: str, yes: bool) -> None:
    """Delete all keys, users and roles of the v2 API.

    With KEY, deletes only that key or directory. A new member of etcd 3.6 or later receives no data until all v2 data
    is deleted. Copy the keys first: see `tkv v2 export --help`.
    """
    top = _path_of(key)

    async with aclosing(V2Client(channel, await current_endpoint(channel))) as client:
        await _check_versions(channel, client)
        if top == "/":
            await _delete_all(client, yes)
        else:
            seen = await _contents(client, top)
            what = f"{counted(len(seen), 'key')} at {top}"
            await _confirm_deletion(client, top, seen, what, yes)
            await client.delete(top)
            click.echo(f"Deleted {what}.")


async def _contents(client: V2Client, top: str) -> list[int]:
    """A hash of the name and value of each key."""
    return [hash((key.path, key.value)) async for key in client.keys(top)]


async def _delete_all(client: V2Client, yes: bool) -> None:
    users = [user["user"] for user in (await client.request("GET", "/v2/auth/users")).get("users") or ()]
    roles = [role["role"] for role in (await client.request("GET", "/v2/auth/roles")).get("roles") or ()]
    roles.remove("root")  # The role root always exists.
    seen = await _contents(client, "/")
    everything = f"all data of the v2 API (keys: {len(seen):,}, users: {len(users):,}, roles: {len(roles):,})"
    await _confirm_deletion(client, "/", seen, everything, yes)
    unnamed = []
    for key in await client.top_keys():
        if is_text(key.path):
            await client.delete(key.path)
        else:
            unnamed.append(key.shown_path)
    # Disable authentication only after the keys are gone, or others could read them.
    if (await client.request("GET", "/v2/auth/enable"))["enabled"]:
        await client.request("DELETE", "/v2/auth/enable")
    for kind, names in (("users", users), ("roles", roles)):
        for name in names:
            await client.request("DELETE", f"/v2/auth/{kind}/{quote(name)}")
    if unnamed:
        raise CommandError(f"cannot delete {', '.join(unnamed)}: the v2 API does not return names that are not UTF-8")
    click.echo(f"Deleted {everything}.")
    if not await client.lists_hidden():
        click.echo(_HIDDEN.format(verb="delete"))


async def _confirm_deletion(client: V2Client, top: str, seen: list[int], what: str, yes: bool) -> None:
    """Ask whether to delete something. End the command if the user declines, or a key was written in the meantime."""
    if yes:
        return
    if not sys.stdin.isatty():
        click.echo(f"Nothing was changed. Add --yes to delete {what}.")
        raise click.exceptions.Exit(ExitStatus.ERROR)
    with prompting():
        click.confirm(f"Delete {what}?", abort=True)
    now = {hash((key.path, key.value)) async for key in client.keys(top) if key.value is not None}
    if not now.issubset(seen):
        raise CommandError("nothing was changed: somebody else has written a key in the meantime", hint=AGAIN)


def _path_of(text: str) -> str:
    return "/" + text.strip("/")


def _without_slash(prefix: str) -> bytes:
    """The prefix of v3 keys. The path that follows begins with a slash."""
    return key_bytes(prefix.rstrip("/"))


async def _check_versions(channel: Channel, client: V2Client) -> None:
    """Refuse to change v2 keys through etcd if that would crash another member. twistedkv checks this itself."""
    if await client.lists_hidden():
        return
    cluster = await get_cluster_status(channel)
    for member in cluster.members:
        version = cluster.answers[member.ID][1].version if member.ID in cluster.answers else ""
        if (major_minor(version) or (0, 0)) >= _NO_V2_API:
            text = f"member {member.name} runs etcd {version}, which crashes when v2 keys are changed"
            raise CommandError(text, hint=f"remove it first: `tkv member remove {member.ID:x}`")
