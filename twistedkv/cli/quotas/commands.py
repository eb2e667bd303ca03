"""``quota``: the limits of prefixes and users."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click
from click.shell_completion import CompletionItem

from twistedkv.admin.amounts import NONE, parse_count, parse_rate, parse_size
from twistedkv.admin.quotas import QuotaKind, QuotaSubject, QuotaUsage, merge, quoted_name, read_quotas, set_quota
from twistedkv.cli.arguments import partial_name_option
from twistedkv.cli.command import Group, current_settings
from twistedkv.cli.completion import complete_key, quietly
from twistedkv.cli.encoding import key_bytes, key_text
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.kv.prefixes import refuse_partial_name
from twistedkv.cli.output import show
from twistedkv.cli.quotas.views import show_notes, show_report, subject_value
from twistedkv.cli.session import run_connected
from twistedkv.client import methods
from twistedkv.errors import QUOTA_NEEDS_LIMIT, KVError, UserEmptyError, UserNotFoundError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.quotas_pb2 import ListQuotasResponse, Quota, SetQuotaRequest, SetQuotaResponse
from twistedkv.state.cluster.quotas import LIMITS, PREFIX_LIMITS, USER_LIMITS
from twistedkv.text.plurals import counted

if TYPE_CHECKING:  # slow to import
    from twistedkv.client.transport.channel import Channel

_LOGIN: Final = "to log in, put --user before `quota`, as in `tkv --user root quota set --user shop --writes 500`"


class _Limit(NamedTuple):
    """The option of a limit, and the words after its amount in a sentence."""

    option: str
    metavar: str
    parse: Callable[[str], int | None]
    one: str
    several: str
    help: str


_LIMITS: Final = {
    "size_bytes": _Limit("--bytes", "SIZE", parse_size, "", "", "Total size of the prefix's keys and values."),
    "keys": _Limit("--keys", "COUNT", parse_count, "key", "keys", "Number of keys with the prefix."),
    "writes": _Limit("--writes", "RATE", parse_rate, "write/s", "writes/s", "Writes per second, at each member."),
    "reads": _Limit("--reads", "RATE", parse_rate, "read/s", "reads/s", "Reads per second, at each member."),
    "watches": _Limit("--watches", "COUNT", parse_count, "watch", "watches", "Open watches, at each member."),
    "leases": _Limit("--leases", "COUNT", parse_count, "lease", "leases", "Leases, in the whole cluster."),
}

_Decorator = Callable[[Callable[..., None]], Callable[..., None]]
_Completer = Callable[[click.Context, click.Parameter, str], list[CompletionItem]]


def _complete_user(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    async def names(channel: Channel) -> list[bytes]:
        return [user.encode() for user in (await channel.unary(methods.USER_LIST, pb.AuthUserListRequest())).users]

    return _starting_with(incomplete, quietly(context, names))


def _complete_quota(kind: QuotaKind) -> _Completer:
    """Let the shell complete the prefixes or the users that have a quota."""

    async def names(channel: Channel) -> list[bytes]:
        report = await read_quotas(channel, ask_others=False)
        return [subject.name for subject in report.subjects if subject.kind is kind and subject.has_quota]

    return lambda context, parameter, incomplete: _starting_with(incomplete, quietly(context, names))


def _starting_with(incomplete: str, names: Sequence[bytes]) -> list[CompletionItem]:
    return [CompletionItem(name) for name in map(key_text, names) if name.startswith(incomplete)]


def _subject_options(complete_prefix: _Completer, complete_user: _Completer) -> _Decorator:
    """Add the parameters ``arguments``, ``users`` and ``every_user`` to a command, for :func:`_subject_of`."""
    prefix = click.argument("arguments", nargs=-1, metavar="[PREFIX]", shell_complete=complete_prefix)
    user = click.option(
        "--user",
        "users",
        multiple=True,  # A second --user, which is meant for the login, must not silently replace the first.
        metavar="NAME",
        shell_complete=complete_user,
        help="User that the quota applies to. To log in, put --user before `quota`.",
    )
    default = click.option(
        "--every-user", is_flag=True, help="Select the default quota, for limits that a user's own quota does not set."
    )
    # The commands for keys need --prefix, so people type it here, too.
    habit = click.option("--prefix", is_flag=True, hidden=True, expose_value=False)
    return lambda command: prefix(user(default(habit(command))))


def _limit_options(command: Callable[..., None]) -> Callable[..., None]:
    for name, limit in reversed(_LIMITS.items()):
        command = click.option(limit.option, name, metavar=limit.metavar, help=limit.help)(command)
    return command


@click.group(cls=Group)
def quota() -> None:
    """Limit the size of prefixes and the requests of users.

    \b
    Examples:
      tkv quota set tenants/a/ --bytes 100MB --keys 10000
      tkv quota set --user shop --writes 500 --reads 5000
      tkv quota list
    """


@quota.command("set")
@_subject_options(complete_key, _complete_user)
@_limit_options
@click.option("--warn/--enforce", default=None, help="Only count and log requests over a limit, or reject them.")
@partial_name_option
def set_(
    arguments: Sequence[str],
    users: Sequence[str],
    every_user: bool,
    warn: bool | None,
    partial_name: bool,
    **amounts: Any,
) -> None:
    """Set limits of a prefix, of a user, or of every user.

    A prefix can have --bytes and --keys, and users can have the other limits. Limits that you do not specify are
    unchanged. An amount such as 100MB, 1.5GiB, 10k or 10,000 sets a limit, 0 allows nothing, and "none" removes the
    limit.

    PREFIX is taken literally, and requires --partial-name if it ends with a letter or digit. Users with the role root
    are exempt from user limits, but not from prefix limits. --bytes counts the current keys and values, without their
    history.

    A user can send a burst of up to one second's worth of requests. Keepalives, lease revocations, logins, unlocking,
    resigning, and deleting a single key that has a lease are never rejected. Deleting a user removes its quota.

    \b
    Examples:
      tkv quota set tenants/a/ --bytes 100MB --keys 10000
      tkv quota set tenants/a/ --keys none
      tkv quota set --every-user --watches 1000 --warn
      tkv --user root quota set --user shop --writes 500
    """
    subject = _subject_of(arguments, users, every_user)
    if subject.HasField("prefix") and not subject.prefix:  # A variable in the user's script is probably not set.
        raise _usage_error("the prefix is empty", "the members' option --quota-backend-bytes limits all keys together")
    request = _change_of(subject, amounts, warn)
    if not partial_name and any(map(request.quota.HasField, PREFIX_LIMITS)):
        refuse_partial_name(subject.prefix)

    async def change(channel: Channel) -> tuple[QuotaSubject | None, list[str], str]:
        from twistedkv.admin.v2 import v2_warning  # slow to import

        response = await set_quota(channel, request)
        changed = _changed(response)
        if changed is None:
            return None, [], ""
        notes = [*response.notes, *_limit_notes(changed)]
        if changed.kind is QuotaKind.PREFIX:
            notes += await _prefix_notes(channel, changed)
        return changed, notes, await v2_warning(channel)

    with _explained(subject):
        changed, notes, warning = run_connected(change)
    if changed is None:
        _show_removal(subject, notes)
    else:
        show(None, [_sentence(changed)], {"quota": subject_value(changed), "notes": notes})
        show_notes(notes)
    if warning:
        click.echo(warning, err=True)


@quota.command(example="quota remove tenants/a/")
@_subject_options(_complete_quota(QuotaKind.PREFIX), _complete_quota(QuotaKind.USER))
def remove(arguments: Sequence[str], users: Sequence[str], every_user: bool) -> None:
    """Remove the quota of a prefix, of a user, or of every user. No key is deleted."""
    subject = _subject_of(arguments, users, every_user)
    kind, name = QuotaKind(subject.WhichOneof("subject")), subject.prefix or subject.user.encode()

    async def change(channel: Channel) -> list[str]:
        report = await read_quotas(channel)
        # Send the request even if the list lacks the quota: users who may not remove quotas see only part of the list.
        await set_quota(channel, SetQuotaRequest(quota=subject, lifted=LIMITS))
        if not any(subject.has_quota and (subject.kind, subject.name) == (kind, name) for subject in report.subjects):
            hint = _LOGIN if ":" in subject.user else "`tkv quota list` shows all quotas"
            raise CommandError(f"there is no quota for {_text_of(subject, may_be_login=True)}", hint=hint)
        has_default = any(subject.kind is QuotaKind.EVERY_USER for subject in report.subjects)
        return ["The limits for every user still apply."] if has_default and kind is QuotaKind.USER else []

    with _explained(subject):
        _show_removal(subject, run_connected(change))


@quota.command("list", example="quota list")
def list_quotas() -> None:
    """Show each limit and its current usage.

    Each member counts requests and watches separately, so the list shows the member with the highest usage. Without the
    role root, you see only your own limits and those of the prefixes that you can read.

    A quota's first row shows the requests rejected by any of its limits since the members started.
    """
    show_report(run_connected(read_quotas))


def _subject_of(arguments: Sequence[str], users: Sequence[str], every_user: bool) -> Quota:
    """A quota without limits for the one subject that the command line names."""
    named = len(arguments) + len(users) + every_user
    if named != 1:
        text = f"name {'only ' if named else ''}one of these: a prefix, --user NAME or --every-user"
        if users or (not named and "user" in current_settings().given):
            raise _usage_error(text, f"--user after `set` or `remove` names the user with the quota; {_LOGIN}")
        raise _usage_error(text, "write an amount without a space, as in 100MB" if len(arguments) > 1 else "")
    if arguments:
        return Quota(prefix=key_bytes(arguments[0]))
    if every_user:
        return Quota(every_user=True)
    if not users[0]:
        raise _usage_error("--user is empty", "--every-user sets the default for all users")
    try:
        return Quota(user=users[0])
    except ValueError:
        raise _usage_error("the name of --user is not valid UTF-8") from None


def _change_of(subject: Quota, amounts: Mapping[str, str | None], warn: bool | None) -> SetQuotaRequest:
    is_prefix = subject.HasField("prefix")
    allowed = PREFIX_LIMITS if is_prefix else USER_LIMITS
    options = _options_of(subject)
    request = SetQuotaRequest(quota=subject)
    for name, text in amounts.items():
        if text is None:
            continue
        option = _LIMITS[name].option
        if name not in allowed:
            hint = f"{option} is for {'--user NAME or --every-user' if is_prefix else 'a prefix'}"
            raise _usage_error(f"{'a prefix' if is_prefix else 'a user'} can have {options}, but not {option}", hint)
        try:
            amount = _LIMITS[name].parse(text)
        except ValueError as error:
            raise CommandError(f"invalid {option} {text!r}: {error}", ExitStatus.BAD_FEATURE) from None
        if amount is None:
            request.lifted.append(name)
        else:
            setattr(request.quota, name, amount)
    if warn is not None:
        request.quota.warn = warn
    elif all(amount is None for amount in amounts.values()):
        raise _usage_error(f"name at least one limit: {options}")
    return request


def _usage_error(text: str, hint: str = "") -> CommandError:
    return CommandError(text, ExitStatus.BAD_ARGUMENTS, hint)


@contextmanager
def _explained(subject: Quota) -> Iterator[None]:
    """Add hints to the server's errors.

    The usual hints about users would mislead here, because the command line may name two users.
    """
    try:
        yield
    except UserEmptyError as error:
        raise CommandError(error.text, hint=f"authentication is enabled; {_LOGIN}") from None
    except UserNotFoundError:
        if not subject.user:
            raise
        hint = _LOGIN if ":" in subject.user else "`tkv user list` shows the users, and `tkv user add` adds one"
        raise CommandError(f"{_text_of(subject, may_be_login=True)} does not exist", hint=hint) from None
    except KVError as error:
        if QUOTA_NEEDS_LIMIT not in error.text:
            raise
        raise CommandError(f"there is no quota for {_text_of(subject)}", hint=f"add {_options_of(subject)}") from None


def _options_of(subject: Quota) -> str:
    """The options of the limits that such a subject can have."""
    names = PREFIX_LIMITS if subject.HasField("prefix") else USER_LIMITS
    return _listed([_LIMITS[name].option for name in names], "or")


def _text_of(subject: Quota, *, may_be_login: bool = False) -> str:
    """Describe a quota's subject. With ``may_be_login``, hide what follows a colon, which is probably a password."""
    if subject.HasField("prefix"):
        return f"the prefix {quoted_name(subject.prefix)}"
    if subject.every_user:
        return "every user"
    name, colon, _ = subject.user.partition(":")
    return f"the user {quoted_name((f'{name}:***' if colon and may_be_login else subject.user).encode())}"


def _changed(response: SetQuotaResponse) -> QuotaSubject | None:
    """The subject after a change; None if it no longer has a quota."""
    (subject,) = merge({"": ListQuotasResponse(quotas=[response.changed])}).subjects
    return subject if subject.limited else None


def _show_removal(subject: Quota, notes: Sequence[str]) -> None:
    show(None, [f"There is now no quota for {_text_of(subject)}."], {"quota": None, "notes": list(notes)})
    show_notes(notes)


def _sentence(subject: QuotaSubject) -> str:
    limits = _listed([_amount(usage, usage.limit or 0) for usage in subject.limited], "and")
    name = f"the prefix {quoted_name(subject.name)}" if subject.kind is QuotaKind.PREFIX else subject.text
    text = f"{name[0].upper()}{name[1:]} is limited to {limits}."
    return f"{text} The quota only warns." if subject.warn else text


def _amount(usage: QuotaUsage, amount: float) -> str:
    limit = _LIMITS[usage.name]
    return f"{usage.amount_text(amount)} {limit.one if amount == 1 else limit.several}".rstrip()


def _listed(words: Sequence[str], conjunction: str) -> str:
    return f" {conjunction} ".join(filter(None, (", ".join(words[:-1]), words[-1])))


def _limit_notes(subject: QuotaSubject) -> Iterator[str]:
    for usage in subject.limited:
        if usage.limit == 0:
            yield f"A limit of 0 allows nothing; {_LIMITS[usage.name].option} {NONE} lifts it."
        if usage.is_over and usage.name in PREFIX_LIMITS:
            outcome = "only logged" if subject.warn else "refused"
            yield f"The prefix already has {_amount(usage, usage.used)}, so writes that add to that are {outcome}."


async def _prefix_notes(channel: Channel, subject: QuotaSubject) -> list[str]:
    """Return a note if the prefix has no keys, and name a similar one that has some."""
    if next(usage.used for usage in subject.usages if usage.name == "keys"):
        return []
    prefix, plain = subject.name, subject.name.rstrip(b"*")
    with suppress(KVError):  # The quota has been set, so the command must not fail now.
        for other in filter(None, dict.fromkeys((plain, b"/" + plain, plain.lstrip(b"/")))):
            start, end = prefix_range(other)
            request = pb.RangeRequest(key=start, range_end=end, count_only=True)
            if other != prefix and (found := (await channel.unary(methods.RANGE, request)).count):
                keys = counted(found, "key")
                return [f"No key starts with {quoted_name(prefix)}, but {quoted_name(other)} has {keys}."]
    return [f"No key starts with {quoted_name(prefix)} yet."]
