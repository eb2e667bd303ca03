"""Creates a user, and a role of the same name with the permissions of a team."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime

from twistedkv.admin.users.invitations import issue_invitation
from twistedkv.admin.users.teams import TeamGrant, grant_lines
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import Code, KVError, RoleExistsError, RPCError, UserExistsError
from twistedkv.pb import methods
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission, UserAddOptions
from twistedkv.pb.certificates_pb2 import Invitation, InviteRequest, Issued, ListRequest
from twistedkv.protocols.tls.spiffe import SCHEME
from twistedkv.state.auth.store import ROOT
from twistedkv.text.printable import printable


@dataclass(frozen=True, slots=True)
class NewUser:
    """A user to create or to complete.

    Attributes:
        grants: the permissions for the role with the user's name. Without any, no role is created.
        report: gets each line about what was done, and each warning.
    """

    channel: Channel
    name: str
    grants: Sequence[TeamGrant]
    report: Callable[[str], None]

    async def invite(self) -> Invitation:
        """Create whatever is missing of the user and its role, and return an invitation."""
        await self._check_role()
        # This comes first, so that nothing is created if the cluster cannot invite the user.
        invitation = await issue_invitation(self.channel, InviteRequest(name=self.name))
        if self.name != ROOT:  # root is not created here, because it needs a password in case its certificate is lost.
            with suppress(UserExistsError):
                await self._add_user("")
        await self._grant()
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

    async def _check_role(self) -> None:
        """Refuse to give the team's keys to the users of an unrelated role that happens to have this name."""
        if not self.grants:
            return
        if self.name == ROOT:
            raise RPCError(Code.INVALID_ARGUMENT, "root has all permissions; choose another name for a team")
        if self.name not in (await self.channel.unary(methods.ROLE_LIST, pb.AuthRoleListRequest())).roles:
            return
        users = (await self.channel.unary(methods.USER_LIST, pb.AuthUserListRequest())).users
        holders = [user for user in users if self.name in await self._roles_of(user)]
        others = ", ".join(user for user in holders if user != self.name)
        if others and self.name not in holders:
            raise RPCError(
                Code.FAILED_PRECONDITION,
                f"the role {self.name} belongs to {others}, who would get the new permissions too; "
                f"choose another name, or first add the user {self.name} and grant it that role",
            )
        if others:
            self.report(f"The role {self.name} also applies to {others}.")

    async def _roles_of(self, user: str) -> Sequence[str]:
        return (await self.channel.unary(methods.USER_GET, pb.AuthUserGetRequest(name=user))).roles

    async def _permissions_of(self, role: str) -> Sequence[Permission]:
        return (await self.channel.unary(methods.ROLE_GET, pb.AuthRoleGetRequest(role=role))).perm

    async def _add_user(self, password: str) -> None:
        options = UserAddOptions(no_password=not password)
        request = pb.AuthUserAddRequest(name=self.name, password=password, options=options)
        await self.channel.unary(methods.USER_ADD, request)
        self.report(f"Created the user {self.name}{'' if self.grants else ', without roles'}.")
        await self._warn_of_earlier_certificates()

    async def _warn_of_earlier_certificates(self) -> None:
        """Warn if a new user already has certificates.

        They were made by hand, or were left behind when an earlier release deleted a user with the same name.
        """
        now_s = datetime.now(UTC).timestamp()
        with suppress(KVError):  # The invitation has to be shown in any case.
            for cert in (await self.channel.unary(methods.LIST_CERTIFICATES, ListRequest())).issued:
                is_of_user = cert.name == self.name and cert.use == Issued.CLIENT and not cert.member
                if is_of_user and not cert.is_revoked and cert.expires > now_s:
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

    async def _complete_role(self) -> None:
        channel, name = self.channel, self.name
        with suppress(RoleExistsError):
            await channel.unary(methods.ROLE_ADD, pb.AuthRoleAddRequest(name=name))
        earlier = {(perm.key, perm.range_end): perm.permType for perm in await self._permissions_of(name)}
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
        await channel.unary(methods.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=name, role=name))
        self.report(f"Granted {name} the role {name}, with these prefixes:")
        for line in grant_lines(self.grants):
            self.report(line)
        if earlier:
            kept = (f"{Permission.Type.Name(kind).lower()} {printable(key)}" for (key, _), kind in earlier.items())
            self.report(f"The role keeps its other permissions: {', '.join(kept)}")

    async def _warn_of_other_access(self) -> None:
        """Report the user's other roles, other roles with access to the team's keys, and disabled authentication."""
        if roles := [role for role in await self._roles_of(self.name) if role != self.name]:
            self.report(f"The user keeps its other roles: {', '.join(roles)}")
        for role in (await self.channel.unary(methods.ROLE_LIST, pb.AuthRoleListRequest())).roles:
            if role not in (self.name, ROOT):
                permissions = await self._permissions_of(role)
                shared = [printable(own.prefix) for own in self.grants if any(map(own.conflicts_with, permissions))]
                if shared:
                    self.report(f"Warning: the role {role} also has access to keys in {', '.join(shared)}")
        if not (await self.channel.unary(methods.AUTH_STATUS, pb.AuthStatusRequest())).enabled:
            effect = "workloads have no access" if self.name.startswith(SCHEME) else "every client has full access"
            self.report(f"Warning: authentication is disabled, so {effect} until `tkv auth enable`.")
