"""Creates a user, and a role of the same name with the permissions of a team."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from twistedkv.admin.users.invitations import issue_invitation, valid_for
from twistedkv.admin.users.roles import MARK, holders_of, permissions_of, roles_of
from twistedkv.admin.users.teams import TeamGrant, grant_lines
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import Code, KVError, RoleNotFoundError, RPCError, UserExistsError, UserNotFoundError
from twistedkv.pb import methods
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission, UserAddOptions
from twistedkv.pb.certificates_pb2 import Invitation, InviteRequest, Issued
from twistedkv.protocols.tls.spiffe import SCHEME
from twistedkv.state.auth.store import ROOT
from twistedkv.text.printable import printable


@dataclass(frozen=True, slots=True)
class NewUser:
    """A user to create or to complete.

    Attributes:
        grants: the permissions for the role with the user's name. Without any, no role is created.
        report: gets each line about what was done, and each warning.
        roles: existing roles that :meth:`invite` also grants.
        is_read_only: whether :meth:`invite` refuses a user who could write through any role.
    """

    channel: Channel
    name: str
    grants: Sequence[TeamGrant]
    report: Callable[[str], None]
    roles: Sequence[str] = ()
    is_read_only: bool = False

    async def invite(self, ttl_s: int = 0) -> Invitation:
        """Create whatever is missing of the user and its roles, and return an invitation.

        Args:
            ttl_s: the time after which the invitation's certificate expires for good; 0 for one that is renewed.
        """
        await self._check_role(is_invited=True)
        await self._check_other_roles()
        # This comes first, so that nothing is created if the cluster cannot invite the user.
        invitation = await issue_invitation(self.channel, InviteRequest(name=self.name, ttl=ttl_s))
        if self.name != ROOT:  # root may still be given a password. Otherwise, `tkv auth enable` creates it.
            with suppress(UserExistsError):
                await self._add_user("")
        await self._grant()
        for role in self.roles:
            await self.channel.unary(methods.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=self.name, role=role))
            self.report(f"Granted {self.name} the role {role}.")
        return invitation

    async def create(self, password: str) -> None:
        """Create the user without an invitation. Without a password, it needs a certificate from elsewhere."""
        await self._check_role()
        await self._add_user(password)
        await self._grant()

    async def complete(self) -> None:
        """Create whatever is missing of a user without a password, and of its role."""
        await self._check_role()
        with suppress(UserExistsError):
            await self._add_user("")
        await self._grant()

    async def _check_role(self, *, is_invited: bool = False) -> None:
        """Refuse permissions that would not be enforced, and a role of this name that the user does not have."""
        channel, name = self.channel, self.name
        if not (self.grants or self.roles):
            return
        if name == ROOT:
            raise RPCError(Code.INVALID_ARGUMENT, "root has all permissions; choose another name for a team")
        is_workload = name.startswith(SCHEME) and not is_invited  # It has no access while authentication is disabled.
        if not is_workload and not (await channel.unary(methods.AUTH_STATUS, pb.AuthStatusRequest())).enabled:
            raise RPCError(
                Code.FAILED_PRECONDITION,
                f"authentication is disabled, so {name} could read and delete all keys; first run "
                "`tkv user add root` or `tkv user invite root`, and then `tkv auth enable`",
            )
        if not self.grants or name not in (await channel.unary(methods.ROLE_LIST, pb.AuthRoleListRequest())).roles:
            return
        holders = await holders_of(channel, name)
        if name not in holders:
            raise RPCError(
                Code.FAILED_PRECONDITION,
                f"the role {name} exists already, and belongs to {', '.join(holders) or 'no user'}; choose another "
                f"name, run `tkv role delete {name}`, or first grant that role to a user {name}",
            )
        if others := ", ".join(user for user in holders if user != name):
            self.report(f"The role {name} also applies to {others}.")

    async def _check_other_roles(self) -> None:
        """Refuse a role that does not exist, and for a read-only user, any role that can write."""
        channel, roles = self.channel, list(self.roles)
        if self.is_read_only:
            with suppress(UserNotFoundError):
                roles += await roles_of(channel, self.name)
        for role in roles:
            try:
                can_write = role == ROOT or any(
                    perm.permType != Permission.READ for perm in await permissions_of(channel, role)
                )
            except RoleNotFoundError as error:
                raise RPCError(error.code, f"the role {role} does not exist; see `tkv role list`") from error
            if can_write and self.is_read_only:
                text = f"{self.name} would not be read-only, because the role {role} can write"
                raise RPCError(Code.FAILED_PRECONDITION, f"{text}; choose another name or role")

    async def _add_user(self, password: str) -> None:
        options = UserAddOptions(no_password=not password)
        request = pb.AuthUserAddRequest(name=self.name, password=password, options=options)
        await self.channel.unary(methods.USER_ADD, request)
        self.report(f"Created the user {self.name}{'' if self.grants or self.roles else ', without roles'}.")
        await self._warn_of_earlier_certificates()

    async def _warn_of_earlier_certificates(self) -> None:
        """Warn if a new user already has certificates.

        They were made by hand, or were left behind when an earlier release deleted a user with the same name.
        """
        for cert in await valid_for(self.channel, self.name):
            if cert.use == Issued.CLIENT:
                remedy = f"`tkv certs revoke {cert.key[:8]}` shuts it out"
                self.report(f"Warning: an earlier certificate has this name; {remedy}.")

    async def _grant(self) -> None:
        if not self.grants:
            return
        try:
            await self._complete_role()
            await self._warn_of_other_access()
        except KVError as error:
            text = f"{error.text}; the role {self.name} may be incomplete, so add or invite the user again"
            raise RPCError(error.code, text) from error

    async def _create_role(self) -> None:
        """Create the role, mark it and grant it. A role that the user does not have would make the next run fail."""
        channel, name = self.channel, self.name
        await channel.unary(methods.ROLE_ADD, pb.AuthRoleAddRequest(name=name))
        try:
            await channel.unary(methods.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name=name, perm=MARK))
            await channel.unary(methods.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=name, role=name))
        except KVError:
            await channel.unary(methods.ROLE_DELETE, pb.AuthRoleDeleteRequest(role=name))
            raise

    async def _complete_role(self) -> None:
        channel, name = self.channel, self.name
        if name not in await roles_of(channel, name):
            await self._create_role()
        held = await permissions_of(channel, name)
        earlier = {(perm.key, perm.range_end): perm.permType for perm in held if perm != MARK}
        for grant in self.grants:
            had = earlier.pop(grant.keys, None)
            if had not in (grant.kind, Permission.READWRITE):
                # The new permission replaces the existing one for the same keys.
                kind = grant.kind if had is None else Permission.READWRITE
                permission = Permission(permType=kind, key=grant.prefix, range_end=grant.keys[1])
                request = pb.AuthRoleGrantPermissionRequest(name=name, perm=permission)
                await channel.unary(methods.ROLE_GRANT_PERMISSION, request)
            if had not in (None, grant.kind) and grant.kind == Permission.READ:
                earlier[grant.keys] = Permission.WRITE
        self.report(f"Granted {name} the role {name}, with these prefixes:")
        for line in grant_lines(self.grants):
            self.report(line)
        if earlier:
            kept = (f"{Permission.Type.Name(kind).lower()} {printable(key)}" for (key, _), kind in earlier.items())
            self.report(f"The role keeps its other permissions: {', '.join(kept)}")

    async def _warn_of_other_access(self) -> None:
        """Report the user's other roles, and other roles with access to the team's keys."""
        if roles := [role for role in await roles_of(self.channel, self.name) if role != self.name]:
            self.report(f"The user keeps its other roles: {', '.join(roles)}")
        for role in (await self.channel.unary(methods.ROLE_LIST, pb.AuthRoleListRequest())).roles:
            if role not in (self.name, ROOT):
                permissions = await permissions_of(self.channel, role)
                shared = [printable(own.prefix) for own in self.grants if any(map(own.conflicts_with, permissions))]
                if shared:
                    self.report(f"Warning: the role {role} also has access to keys in {', '.join(shared)}")
