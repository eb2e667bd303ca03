"""``service list``: shows service instances and their health."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Final

import click

from twistedkv.agent.http.catalog import described_status
from twistedkv.agent.messages import say
from twistedkv.cli.command import Command, current_settings
from twistedkv.cli.failures import CommandError
from twistedkv.cli.services.log import log_to_terminal
from twistedkv.cli.session import connected
from twistedkv.cli.terminal import show_table
from twistedkv.client.discovery.instances import SERVICES, is_service_name
from twistedkv.client.discovery.statuses import STATUSES, State, Status, read_entries, statuses_of
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import PermissionDeniedError
from twistedkv.text.ages import age_text
from twistedkv.text.printable import printable

_ANY: Final = "any"
_DETAILS_LENGTH: Final = 100  # A table shows at most this many characters of the details. JSON has the whole text.


def service_name(_: click.Context, __: click.Parameter, text: str) -> str:
    """The callback of an argument that names a service. Case does not matter, as in DNS."""
    if text and not is_service_name(text.lower()):
        raise click.BadParameter(f"no service can have the name {text!r}")
    return text.lower()


@contextmanager
def reading_instances(name: str = "") -> Iterator[None]:
    """Add a hint about the permission to grant if the block may not read the instances of a service, or of all."""
    try:
        yield
    except PermissionDeniedError as error:
        prefix = f"{SERVICES.decode()}{name and name + '/'}"
        raise CommandError(error.text, hint=f"grant this user the permission read for the prefix {prefix}") from error


@click.command("list", cls=Command, example="service list web")
@click.argument("name", default="", callback=service_name)
@click.option("--tag", "tags", multiple=True, metavar="TAG", help="List only instances with this tag. Can be repeated.")
@click.option(
    "--state",
    type=click.Choice([_ANY, *(state.value for state in State)], case_sensitive=False),
    help="List only instances in this state. The default is any for a table, and passing for JSON.",
)
@connected
async def list_instances(channel: Channel, name: str, tags: Sequence[str], state: str | None) -> None:
    """List service instances and their health.

    The state is passing, warning, failing, maintenance or leaving. For an instance that is not passing, the list shows
    how long it has been in that state, and the last check output, the maintenance reason, or that its node is down.
    """
    log_to_terminal()

    def on_denied() -> None:
        say(f"unhealthy instances are hidden: you may not read the prefix {STATUSES.decode()}{name and name + '/'}")

    wanted_tags = set(filter(None, tags))
    with reading_instances(name):
        everything = statuses_of(await read_entries(channel, name, on_denied))
    tagged = [status for status in everything if wanted_tags.issubset(status.instance.tags)]
    # JSON lists only passing instances by default, because scripts assume that they can use its addresses.
    wanted = state or (State.PASSING if current_settings().write_out == "json" else _ANY)
    shown = [status for status in tagged if wanted in (_ANY, status.state)]
    _show(shown)
    if not everything and name:
        say(f"the service {name} has no instances; `tkv service list` shows the services")
    elif not everything:
        say("no instance is registered; see `tkv service register --help`")
    elif not tagged:
        say(f"no instance is tagged {' and '.join(sorted(wanted_tags))}; upper and lower case differ")
    elif state is None and len(shown) < len(tagged):
        say(f"{len(tagged) - len(shown)} of {len(tagged)} instances are not passing; --state=any includes them")


def _show(statuses: Sequence[Status]) -> None:
    now = datetime.now(UTC)

    def age(since: datetime | None) -> str:
        return "-" if since is None else age_text((now - since).total_seconds())

    def state(status: Status) -> str:
        is_news = status.state is not State.PASSING and status.since is not None
        return f"{status.state} for {age(status.since)}" if is_news else status.state

    columns: dict[str, Callable[[Status], str]] = {
        "SERVICE": lambda status: status.instance.service,
        "ADDRESS": lambda status: status.instance.address,
        "TAGS": lambda status: ",".join(f'"{tag}"' if "," in tag else tag for tag in status.instance.tags),
        "AGE": lambda status: age(status.instance.since),
        "STATE": state,
    }
    if any(status.instance.node for status in statuses):
        columns["NODE"] = lambda status: status.instance.node
        columns["ID"] = lambda status: status.instance.id
    if any(status.instance.weight != 1 for status in statuses):
        columns["WEIGHT"] = lambda status: str(status.instance.weight)
    if any(status.instance.meta for status in statuses):
        columns["META"] = lambda status: ",".join(f"{name}={value}" for name, value in status.instance.meta.items())
    if any(map(_details, statuses)):
        columns["DETAILS"] = _details
    rows = [[_in_one_line(cell(status)) for cell in columns.values()] for status in statuses]
    numbers = [at for at, title in enumerate(columns) if title in ("AGE", "WEIGHT")]
    show_table(list(columns), rows, [described_status(status) for status in statuses], numbers)


def _details(status: Status) -> str:
    """Why an instance gets no requests, in one line. Any program can have written the text."""
    if status.state is State.PASSING:
        return ""
    text = " ".join(status.output.split())
    if not status.is_registered:
        text = f"(not registered) {text}".rstrip()
    if len(text) > _DETAILS_LENGTH:
        text = text[: _DETAILS_LENGTH - 1] + "…"
    return text


def _in_one_line(text: str) -> str:
    """Escape what a terminal would interpret. A no-break space and the joiners of Persian are ordinary text."""
    if text.isprintable():
        return text
    return "".join(char if char in "\u00a0\u200c\u200d" else printable(char.encode(errors="replace")) for char in text)
