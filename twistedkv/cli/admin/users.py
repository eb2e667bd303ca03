"""``auth``, ``user`` and ``role``: authentication, and who may access which keys."""

import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import click

from twistedkv.admin.users.invitations import valid_for
from twistedkv.cli.admin.invitations import invite_user, new_user, prefixes_option, services_option
from twistedkv.cli.arguments import exact_arguments, from_key_option, partial_name_option, prefix_option, refuse_extra
from twistedkv.cli.command import Group
from twistedkv.cli.connections.target import password_in
from twistedkv.cli.encoding import key_bytes
from twistedkv.cli.failures import CommandError, ExitStatus, as_command_error
from twistedkv.cli.kv.prefixes import refuse_partial_name
from twistedkv.cli.output import Fields, Line, UnquotedText, header_fields, quoted, show, show_confirmation, write_lines
from twistedkv.cli.session import ask, connected, run_connected
from twistedkv.client import methods
from twistedkv.errors import RoleExistsError, RoleNotFoundError, RootRoleNotGrantedError, RootUserNotFoundError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission, UserAddOptions
from twistedkv.pb.keys import FROM_KEY, prefix_end
from twistedkv.protocols.tls.spiffe import SCHEME, check_id

if TYPE_CHECKING:  # slow to import
    from twistedkv.client.transport.channel import Channel

ROOT: Final = "root"  # This role has all permissions.
_ROOT_CREATED: Final = (
    "Created the user root without a password. If you have not yet, log in with its invitation, which expires after an "
    "hour. After that, see tkv help troubleshooting root password"
)


@click.group(cls=Group)
def auth() -> None:
    """Enable or disable authentication."""


@auth.command()
@exact_arguments("", "auth enable command does not accept any arguments")
@connected
async def enable(channel: Channel) -> None:
    """Enable authentication. The user root must exist or be invited, and is granted the role root.

    If root is only invited, it is created without a password.

    \b
    Example:
      tkv user add root
      tkv auth enable
    """
    from twistedkv.admin.v2 import v2_warning  # slow to import

    # Check now, because listing the members needs a user once authentication is enabled.
    warning = await v2_warning(channel)
    try:
        await channel.unary(methods.AUTH_ENABLE, pb.AuthEnableRequest())
    except (RootUserNotFoundError, RootRoleNotGrantedError) as error:
        if isinstance(error, RootUserNotFoundError):
            if not await valid_for(channel, ROOT, is_invited=True):
                raise
            options = UserAddOptions(no_password=True)
            await channel.unary(methods.USER_ADD, pb.AuthUserAddRequest(name=ROOT, options=options))
            click.echo(_ROOT_CREATED, err=True)
        with suppress(RoleExistsError):
            await channel.unary(methods.ROLE_ADD, pb.AuthRoleAddRequest(name=ROOT))
        await channel.unary(methods.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=ROOT, role=ROOT))
        await channel.unary(methods.AUTH_ENABLE, pb.AuthEnableRequest())
    click.echo("Authentication Enabled")
    if warning:
        click.echo(warning, err=True)


@auth.command(example="auth disable --user root")
@exact_arguments("", "auth disable command does not accept any arguments")
def disable() -> None:
    """Disable authentication. Every client gets all permissions."""
    ask(methods.AUTH_DISABLE, pb.AuthDisableRequest())
    click.echo("Authentication Disabled")


@auth.command("status")
@exact_arguments("", "auth status command does not accept any arguments")
def auth_status() -> None:
    """Show whether authentication is enabled, and the auth revision."""
    response = ask(methods.AUTH_STATUS, pb.AuthStatusRequest())
    enabled = str(response.enabled).lower()
    show(response, [f"Authentication Status: {enabled}", f"AuthRevision: {response.authRevision}"])


@click.group(cls=Group)
def user() -> None:
    """Manage users and their roles."""


user.add_command(invite_user)

_interactive_option = click.option(
    "--interactive/--no-interactive", default=True, help="Prompt for the password, or read it from standard input."
)


@user.command("add")
@exact_arguments("NAME[:PASSWORD]", "user add command requires user name as its argument")
@_interactive_option
@click.option("--new-user-password", metavar="TEXT", help="Password of the new user.")
@click.option("--no-password", is_flag=True, help="Require a client certificate with this common name or SPIFFE ID.")
@prefixes_option
@services_option
def add_user(
    name: str,
    interactive: bool,
    new_user_password: str | None,
    no_password: bool,
    prefixes: Sequence[str],
    services: Sequence[str],
) -> None:
    """Create a user.

    With --prefix or --service, which require --no-password, the user gets the same role as from `tkv user invite`, and
    you can run the command again to add permissions. Otherwise, the user has no roles.

    \b
    Examples:
      tkv user add alice
      tkv user add spiffe://example.org/ns/shop/sa/web --no-password --prefix teams/shop/ --service shop
    """
    if no_password and new_user_password is not None:
        raise CommandError("--no-password and --new-user-password are mutually exclusive", ExitStatus.BAD_ARGUMENTS)
    if name.lower().startswith(SCHEME) and new_user_password is None:
        if not no_password:  # The name would end at its colon, and the rest of the ID would be the password.
            raise CommandError("a SPIFFE ID requires --no-password", ExitStatus.BAD_ARGUMENTS)
        with as_command_error(ValueError, status=ExitStatus.BAD_ARGUMENTS):
            check_id(name)
    if prefixes or services:
        if not no_password:
            raise CommandError("--prefix and --service require --no-password", ExitStatus.BAD_ARGUMENTS)
        run_connected(lambda channel: new_user(channel, name, prefixes, services).complete())
        show(None, [], {"user": name})
        return
    if new_user_password is None and not no_password and ":" in name:
        name, _, new_user_password = name.partition(":")
        if not name:
            raise CommandError("empty user name is not allowed", ExitStatus.BAD_ARGUMENTS)
    password = "" if no_password else _new_password(name, interactive, new_user_password)
    request = pb.AuthUserAddRequest(name=name, password=password, options=UserAddOptions(no_password=no_password))
    show_confirmation(ask(methods.USER_ADD, request), f"User {name} created")


@user.command("delete", example="user delete alice")
@exact_arguments("NAME", "user delete command requires user name as its argument")
@connected
async def delete_user(channel: Channel, name: str) -> None:
    """Delete a user, and revoke its certificates and invitations.

    The role that --prefix or --service has created for the user is deleted too, unless other users have it.
    """
    from twistedkv.admin.users import roles  # slow to import

    show_confirmation(await roles.delete_user(channel, pb.AuthUserDeleteRequest(name=name)), f"User {name} deleted")


@user.command("get", example="user get alice --detail")
@exact_arguments("NAME", "user get command requires user name as its argument")
@click.option("--detail", is_flag=True, help="Also show the permissions of each role.")
@connected
async def get_user(channel: Channel, name: str, detail: bool) -> None:
    """Show the roles of a user."""
    response = await channel.unary(methods.USER_GET, pb.AuthUserGetRequest(name=name))
    if not detail:
        show(response, [f"User: {name}", "Roles:" + "".join(f" {role}" for role in response.roles)])
        return
    write_lines([f"User: {name}"])
    for role in response.roles:
        write_lines([""])
        show_role(role, await _get_role(channel, role))


async def _get_role(channel: Channel, name: str) -> pb.AuthRoleGetResponse:
    try:
        return await channel.unary(methods.ROLE_GET, pb.AuthRoleGetRequest(role=name))
    except RoleNotFoundError:
        if name != ROOT:  # The role root can be granted without being created.
            raise
        return pb.AuthRoleGetResponse()


@user.command("list", example="user list --detail")
@exact_arguments("", "user list command requires no arguments")
@click.option("--detail", is_flag=True, help="Also show the roles of each user, and their permissions.")
def list_users(detail: bool) -> None:
    """List all users.

    With --detail, the permissions from a --prefix or --service of `user invite` or `user add` are shown as one line.
    `tkv role get` and `-w json` show each permission.
    """
    if detail:
        _list_users_in_detail()
    else:
        response = ask(methods.USER_LIST, pb.AuthUserListRequest())
        show(response, response.users)


@connected
async def _list_users_in_detail(channel: Channel) -> None:
    response = await channel.unary(methods.USER_LIST, pb.AuthUserListRequest())
    users: dict[str, dict[str, pb.AuthRoleGetResponse]] = {}
    for name in response.users:
        roles = (await channel.unary(methods.USER_GET, pb.AuthUserGetRequest(name=name))).roles
        users[name] = {role: await _get_role(channel, role) for role in roles}
    value = [
        {"user": name, "roles": [{"role": role, "perm": list(found.perm)} for role, found in roles.items()]}
        for name, roles in users.items()
    ]
    show(None, _user_lines(users), value)


def _user_lines(users: Mapping[str, Mapping[str, pb.AuthRoleGetResponse]]) -> Iterable[Line]:
    from twistedkv.admin.users.teams import summarize  # slow to import

    for index, (name, roles) in enumerate(users.items()):
        if index:
            yield ""
        yield f"User: {name}"
        for role, response in roles.items():
            granted, others = summarize(response.perm)
            yield from ("", f"Role {role}")
            yield from (b"%s: %s" % (kind.encode(), what) for kind, what in granted)
            if others or not granted:
                yield from _permission_lines(role, others)


@user.command("passwd", example="user passwd alice")
@exact_arguments("NAME", "user passwd command requires user name as its argument")
@_interactive_option
def change_password(name: str, interactive: bool) -> None:
    """Change the password of a user. A user who was created without a password cannot get one."""
    request = pb.AuthUserChangePasswordRequest(name=name, password=_new_password(name, interactive))
    show_confirmation(ask(methods.USER_CHANGE_PASSWORD, request), "Password updated")


@user.command("grant-role", example="user grant-role alice reader")
@exact_arguments("NAME ROLE", "user grant command requires user name and role name as its argument")
def grant_role(name: str, role: str) -> None:
    """Grant a role to a user."""
    show_confirmation(
        ask(methods.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=name, role=role)),
        f"Role {role} is granted to user {name}",
    )


@user.command("revoke-role", example="user revoke-role alice reader")
@exact_arguments("NAME ROLE", "user revoke-role requires user name and role name as its argument")
def revoke_role(name: str, role: str) -> None:
    """Revoke a role from a user."""
    show_confirmation(
        ask(methods.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name=name, role=role)),
        f"Role {role} is revoked from user {name}",
    )


def _new_password(name: str, interactive: bool, given: str | None = None) -> str:
    """Return the given password, or else prompt for one twice, or read it from standard input. It is never empty."""
    ask_for = partial(click.prompt, default="", show_default=False, hide_input=True)
    if given is not None:
        password = given
    elif not interactive:
        password = password_in(sys.stdin.buffer.readline())
    elif not sys.stdin.isatty():
        hint = "standard input is not a terminal; use --interactive=false to read the password from it"
        raise CommandError(f"failed to ask password: {hint}", ExitStatus.BAD_ARGUMENTS)
    else:
        password = ask_for(f"Password of {name}")
        if password and password != ask_for(f"Type password of {name} again for confirmation"):
            raise CommandError("given passwords are different", ExitStatus.BAD_ARGUMENTS)
    if not password:
        hint = "if it comes from a variable, set that; a user who has only a certificate needs `user add --no-password`"
        raise CommandError("empty password", ExitStatus.BAD_ARGUMENTS, hint)
    return password


@click.group(cls=Group)
def role() -> None:
    """Manage roles and their permissions."""


@role.command("add", example="role add reader")
@exact_arguments("ROLE", "role add command requires role name as its argument")
def add_role(name: str) -> None:
    """Create a role without permissions."""
    show_confirmation(ask(methods.ROLE_ADD, pb.AuthRoleAddRequest(name=name)), f"Role {name} created")


@role.command("delete", example="role delete reader")
@exact_arguments("ROLE", "role delete command requires role name as its argument")
def delete_role(name: str) -> None:
    """Delete a role and revoke it from all users."""
    show_confirmation(ask(methods.ROLE_DELETE, pb.AuthRoleDeleteRequest(role=name)), f"Role {name} deleted")


@role.command("get", example="role get reader")
@exact_arguments("ROLE", "role get command requires role name as its argument")
def get_role(name: str) -> None:
    """Show the permissions of a role."""
    response = ask(methods.ROLE_GET, pb.AuthRoleGetRequest(role=name))
    show_role(name, response)


@role.command("list")
@exact_arguments("", "role list command requires no arguments")
def list_roles() -> None:
    """List all roles."""
    response = ask(methods.ROLE_LIST, pb.AuthRoleListRequest())
    names = "".join(f" {quoted(role)}" for role in response.roles)
    show(response, response.roles, fields=[*header_fields(response.header), f'"Roles" :{names}'])


@role.command("grant-permission", example="role grant-permission reader read /config/ --prefix")
@click.argument("arguments", nargs=-1, metavar="ROLE read|write|readwrite KEY [END]")
@prefix_option
@from_key_option
@partial_name_option
def grant_permission(arguments: tuple[str, ...], prefix: bool, from_key: bool, partial_name: bool) -> None:
    """Grant a permission for KEY, or the range from KEY up to but not including END.

    It replaces the role's permission for the same keys. Permissions add up, so the command fails for read or write if
    the role has readwrite for a wider range. A prefix that ends with a letter or digit requires --partial-name.
    """
    from twistedkv.admin.users import roles  # slow to import

    if len(arguments) < 3:
        raise CommandError(
            "role grant command requires role name, permission type, and key [endkey] as its argument",
            ExitStatus.BAD_ARGUMENTS,
        )
    name, kind, *keys = arguments
    try:
        permission = Permission(permType=kind.upper())
    except ValueError:
        raise CommandError(f"invalid permission type: {kind}", ExitStatus.BAD_ARGUMENTS) from None
    permission.key, permission.range_end = _permission_range(keys, prefix, from_key)
    if prefix and not partial_name:
        refuse_partial_name(permission.key)
    request = pb.AuthRoleGrantPermissionRequest(name=name, perm=permission)
    show_confirmation(run_connected(lambda channel: roles.grant_permission(channel, request)), f"Role {name} updated")


@role.command("revoke-permission", example="role revoke-permission reader /config/ --prefix")
@click.argument("arguments", nargs=-1, metavar="ROLE KEY [END]")
@prefix_option
@from_key_option
def revoke_permission(arguments: tuple[str, ...], prefix: bool, from_key: bool) -> None:
    """Revoke a permission. Specify exactly the keys for which it was granted."""
    if len(arguments) < 2:
        raise CommandError(
            "role revoke-permission command requires role name and key [endkey] as its argument",
            ExitStatus.BAD_ARGUMENTS,
        )
    name, *keys = arguments
    key, end = _permission_range(keys, prefix, from_key)
    request = pb.AuthRoleRevokePermissionRequest(role=name, key=key, range_end=end)
    response = ask(methods.ROLE_REVOKE_PERMISSION, request)
    given = key_bytes(keys[0])
    what = b"range " + _interval(given, end) if end else b"key " + given
    show_confirmation(response, b"Permission of %s is revoked from role %s" % (what, key_bytes(name)))


def show_role(name: str, response: pb.AuthRoleGetResponse) -> None:
    show(response, [f"Role {name}", *_permission_lines(name, response.perm)], fields=_role_fields(response))


def _permission_lines(role_name: str, permissions: Sequence[Permission]) -> Iterable[Line]:
    if role_name == ROOT and not permissions:
        permissions = [Permission(permType=Permission.READWRITE, range_end=FROM_KEY)]
    for title, kind in (("KV Read:", Permission.READ), ("KV Write:", Permission.WRITE)):
        yield title
        for perm in permissions:
            if perm.permType not in (kind, Permission.READWRITE):
                continue
            if not perm.range_end:
                yield b"\t" + perm.key
                continue
            is_prefix = perm.key and prefix_end(perm.key) == perm.range_end
            yield (b"\t" + _interval(perm.key, perm.range_end) + (b" (prefix %s)" % perm.key if is_prefix else b""))


def _role_fields(response: pb.AuthRoleGetResponse) -> Fields:
    yield from header_fields(response.header)
    for permission in response.perm:
        yield "PermType", UnquotedText(f" {Permission.Type.Name(permission.permType)}")
        yield "Key", permission.key
        yield "RangeEnd", permission.range_end


def _interval(key: bytes, end: bytes) -> bytes:
    return b"[%s, <open ended>" % key if end == FROM_KEY else b"[%s, %s)" % (key, end)


def _permission_range(keys: Sequence[str], prefix: bool, from_key: bool) -> tuple[bytes, bytes]:
    """The key and the range end of a permission."""
    if prefix and from_key:
        raise CommandError("--from-key and --prefix flags are mutually exclusive", ExitStatus.BAD_ARGUMENTS)
    key = key_bytes(keys[0])
    if not key:  # Empty keys are invalid, so permissions for all keys start at the first valid key.
        refuse_extra(keys[1:], 'an empty KEY takes no END; for all keys, write "" --prefix')
        return b"\0", FROM_KEY if prefix or from_key else b""
    if len(keys) == 1:
        return key, prefix_end(key) if prefix else FROM_KEY if from_key else b""
    for name, given in (("--prefix", prefix), ("--from-key", from_key)):
        if given:
            raise CommandError(f"unexpected endkey argument with {name} flag", ExitStatus.BAD_ARGUMENTS)
    refuse_extra(keys[2:], "run the command once for each key or range, and put quotes around a key with spaces")
    return key, key_bytes(keys[1])
