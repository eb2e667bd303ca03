"""``login`` saves a connection; ``profile`` manages the saved connections."""

import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from urllib.parse import urlsplit

import click

from twistedkv.cli.admin.whoami import name_in_certificate
from twistedkv.cli.command import Command, Group, current_settings
from twistedkv.cli.connections.invitation import accept, invitation_in, pinned_ids
from twistedkv.cli.connections.profilecheck import authority_ids_of, check_replaceable
from twistedkv.cli.connections.target import ask_password_command, get_profile, load_profiles, save_profiles
from twistedkv.cli.failures import CommandError, ExitStatus, as_command_error
from twistedkv.cli.options import GlobalSettings, UserPath
from twistedkv.cli.session import open_channel, process_reactor, run_reactor
from twistedkv.cli.terminal import prompting, show_table
from twistedkv.client import methods
from twistedkv.client.config.profiles import LOCAL, Profile
from twistedkv.client.config.target import overriding_variables, use_own_certificates
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import LOOPBACK_HOSTS, ConnectError, Endpoint
from twistedkv.errors import AuthFailedError, Code, KVError, PermissionDeniedError, UserEmptyError, UserNotFoundError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.scheduling.reactor import Reactor


@click.command(cls=Command)
@click.argument("urls", metavar="TOKEN|URL...", nargs=-1, required=True, envvar="TWISTEDKVCTL_INVITATION")
@click.option(
    "--directory", type=UserPath(file_okay=False), help="With a token: the directory for the key and certificates."
)
@click.option("--password-command", metavar="COMMAND", default="", help="Command that prints the password.")
@click.option("--keep-default", is_flag=True, help="Do not make the new profile the default.")
def login(urls: tuple[str, ...], directory: str | None, password_command: str, keep_default: bool) -> None:
    """Save a connection and make it the default.

    With the token from `tkv user invite`, creates a key, gets a certificate for it, and saves the connection under the
    user's name, or under --profile. The certificate is renewed automatically. The token can also be in a file,
    or in the environment variable TWISTEDKVCTL_INVITATION. If this machine reaches the cluster through a load
    balancer or a tunnel, specify that with --endpoints.

    With URLs, connects to the cluster, and prompts for missing certificates and credentials unless options such as
    --cacert and --user specify them. The connection is saved under the host name, or under --profile.

    A profile discovers the cluster's other members whenever it is used, and fails over to them. If all connections must
    go through a proxy, log in with --no-auto-sync.

    The profile of another cluster is never replaced, and neither are other certificates in --directory. Choose another
    --profile, or remove the old one first; the token remains valid.

    The connections are saved in twistedkv/profiles.json, below $XDG_CONFIG_HOME or ~/.config. Only you can read that
    file. It contains the password, unless you use --password-command.

    \b
    Examples:
      tkv login tkv1CgRzaG9w...
      tkv login ./invitation.txt --directory=/etc/shop/kv --keep-default
      tkv login https://db1.example.com:2379
      tkv login https://db1:2379 https://db2:2379 --profile=prod --cacert=ca.crt
      tkv login https://db1:2379 --user=root --password-command='pass show etcd'
    """
    reactor = process_reactor()
    settings = current_settings()
    settings.is_complete = True  # Do not apply the current profile.
    auto_sync = settings.auto_sync is not False
    settings.auto_sync = False  # The login itself tests only the given URLs.
    with as_command_error(ValueError, status=ExitStatus.BAD_ARGUMENTS):
        invitation = invitation_in(urls)
        via = (_with_tls(settings.endpoints) or list(invitation.proxies)) if invitation else []
        name = settings.profile or (invitation.name if invitation else Endpoint.parse(urls[0]).host)
    if name == LOCAL:
        raise CommandError(f"{LOCAL!r} is reserved for the member on this machine; use another --profile")
    profiles = load_profiles()
    if invitation:
        endpoints = [*via, *invitation.endpoints]
        check_replaceable(profiles, name, endpoints, pinned_ids(invitation))  # Check this before the token is used up.
        new = run_reactor(lambda: accept(invitation, directory, reactor, via), reactor)
        endpoints += new.endpoints
        authority_ids = pinned_ids(invitation)
        outcome = f"Logged in as {invitation.name}, with the files in {Path(new.cert).parent}"
    elif directory:
        raise CommandError("--directory requires a token from `tkv user invite`", ExitStatus.BAD_ARGUMENTS)
    else:
        attempt = _Login(settings, urls, password_command)
        members = run_reactor(lambda: attempt.run(reactor), reactor)
        new = attempt.profile()
        endpoints = [*new.endpoints, *_public_urls(members)]
        authority_ids = authority_ids_of(new)
        outcome = f"Connected to a cluster of {f'{len(members)} members' if len(members) != 1 else 'one member'}"
    profiles = load_profiles()  # Another login may have finished in the meantime.
    check_replaceable(profiles, name, endpoints, authority_ids)
    profiles.saved[name] = replace(new, auto_sync=auto_sync)
    if not keep_default:
        profiles.current = name
    save_profiles(profiles)
    if profiles.current == name:
        click.echo(f"{outcome}. Saved as profile {name}, which is now the default.")
        _report_variables()
    else:
        click.echo(f"{outcome}. Saved as profile {name}; the default is still {profiles.current}.")


def _with_tls(endpoints: Sequence[str]) -> list[str]:
    """The URLs of the endpoints that use TLS, which is required to redeem an invitation."""
    urls = (text if "://" in text else f"https://{text}" for text in endpoints)
    return [url for url in urls if Endpoint.parse(url).secure]


def _public_urls(members: Sequence[pb.Member]) -> list[str]:
    """The members' client URLs, without those on loopback, which would mean another server on this machine."""
    return [url for peer in members for url in peer.clientURLs if urlsplit(url).hostname not in (*LOOPBACK_HOSTS, None)]


class _Login:
    """Tries to connect, and prompts for one missing setting after each attempt."""

    def __init__(self, settings: GlobalSettings, urls: tuple[str, ...], password_command: str) -> None:
        self._settings = settings
        self._password_command = password_command
        settings.endpoints = tuple(url if "://" in url else f"https://{url}" for url in urls)
        self._guessed_scheme = any("://" not in url for url in urls)
        if not (settings.cacert or settings.cert or settings.key):
            use_own_certificates(settings)

    def profile(self) -> Profile:
        """The settings that have worked."""
        settings = self._settings
        user, _, password = settings.user.partition(":")
        cacert, cert, key = (
            file and str(Path(file).absolute()) for file in (settings.cacert, settings.cert, settings.key)
        )
        return Profile(
            endpoints=settings.endpoints,
            cacert=cacert,
            cert=cert,
            key=key,
            user=user,
            password="" if self._password_command else settings.password or password,
            password_command=self._password_command,
            insecure_skip_tls_verify=settings.insecure_skip_tls_verify,
        )

    async def run(self, reactor: Reactor) -> Sequence[pb.Member]:
        """Connect, and return the members."""
        while True:
            user, self._settings.user = self._settings.user, ""  # First find out whether authentication is enabled.
            channel = open_channel(self._settings, reactor, wait_for_ready=False)
            self._settings.user = user
            try:
                await self._log_in(channel)
                async with open_channel(self._settings, reactor) as channel_of_user:
                    return (await channel_of_user.unary(methods.MEMBER_LIST, pb.MemberListRequest())).members
            except ConnectError as error:
                self._prompt_for(error)
            finally:
                await channel.close()

    async def _log_in(self, channel: Channel) -> None:
        settings = self._settings
        try:
            has_users = (await channel.unary(methods.AUTH_STATUS, pb.AuthStatusRequest())).enabled
        except UserEmptyError:  # etcd requires authentication for this request, too.
            has_users = True
        except KVError as error:
            if error.code != Code.UNIMPLEMENTED:  # etcd has this call only since 3.5.
                raise
            has_users = bool(settings.user)
        if not has_users:
            if settings.user:
                click.echo("Authentication is disabled; ignoring the user.", err=True)
            settings.user, settings.password = "", None
            return
        if not settings.user and settings.cert and await self._certificate_is_of_user(channel):
            return
        while True:
            if not settings.user:
                settings.user = _prompt("User", "authentication is enabled; specify --user")
            if self._password_command:
                settings.password = ask_password_command(self._password_command)
            name, colon, password = settings.user.partition(":")
            if settings.password is None and not colon:
                settings.password = _prompt("Password", "a password is required; specify --password", hide=True)
            try:
                request = pb.AuthenticateRequest(name=name, password=settings.password or password)
                await channel.unary(methods.AUTHENTICATE, request)
                return
            except AuthFailedError:
                if not sys.stdin.isatty() or self._password_command:
                    raise
                click.echo("Wrong user or password.", err=True)
                settings.user, settings.password = "", None

    async def _certificate_is_of_user(self, channel: Channel) -> bool:
        """Whether the server takes the user from the certificate, so that no password is needed."""
        name = await name_in_certificate(channel, self._settings.cert)
        try:
            await channel.unary(methods.USER_GET, pb.AuthUserGetRequest(name=name))
        except UserEmptyError, UserNotFoundError, PermissionDeniedError:
            return False
        return True

    def _prompt_for(self, error: ConnectError) -> None:
        """Prompt for what the last attempt lacked, or raise its error."""
        settings = self._settings
        if error.missing == "cacert" and not settings.cacert:
            click.echo("The server's certificate is signed by an unknown authority.", err=True)
            settings.cacert = _prompt_for_file("CA certificate file", error.text)
        elif error.missing == "cert" and not settings.cert:
            click.echo("The server requires a client certificate.", err=True)
            settings.cert = _prompt_for_file("Client certificate file", error.text)
            beside = Path(settings.cert).with_suffix(".key")
            settings.key = _prompt_for_file("Private key file", error.text, str(beside) if beside.exists() else None)
        elif error.missing == "http" and self._guessed_scheme:
            click.echo("Warning: the server does not use TLS. Others on the network can read your data.", err=True)
            settings.endpoints = tuple(url.replace("https://", "http://") for url in settings.endpoints)
        elif error.missing == "https":
            click.echo("The server uses TLS; switching to https://.", err=True)
            settings.endpoints = tuple(url.replace("http://", "https://") for url in settings.endpoints)
        else:
            raise error


def _prompt(question: str, otherwise: str, default: str | None = None, hide: bool = False) -> str:
    """Prompt the user. Without input, fail with the text ``otherwise``."""
    try:
        with prompting():
            answer: str = click.prompt(question, default=default, hide_input=hide, err=True)
    except click.Abort:
        if sys.stdin.isatty():
            raise
        raise CommandError(otherwise, ExitStatus.BAD_ARGUMENTS) from None
    return answer.rstrip("\r")  # A piped line may end in CRLF.


def _prompt_for_file(question: str, otherwise: str, default: str | None = None) -> str:
    while True:
        path = Path(_prompt(question, otherwise, default)).expanduser()
        if path.is_file():
            return str(path)
        click.echo(f"{path}: no such file.", err=True)


def _report_variables() -> None:
    """Warn if environment variables in this shell override the default profile."""
    if variables := overriding_variables():
        click.echo(f"Run `unset {' '.join(variables)}` to use it: these variables override it.", err=True)


@click.group(cls=Group)
def profile() -> None:
    """List, select, change and remove saved connections. `tkv login` creates them.

    \b
    Examples:
      tkv profile list
      tkv profile use prod
      tkv --profile=test get greeting
    """


@profile.command("list")
def list_profiles() -> None:
    """List the saved connections. An asterisk marks the default."""
    profiles = load_profiles()
    everything = {LOCAL: Profile(), **profiles.saved}
    rows = [
        ("*" if name == profiles.current else "", name, ",".join(profile.endpoints) or "this machine", profile.user)
        for name, profile in everything.items()
    ]
    value = [
        {"name": name, "current": bool(mark), "endpoints": where, "user": user} for mark, name, where, user in rows
    ]
    show_table(("", "NAME", "ENDPOINTS", "USER"), rows, value)


@profile.command()
@click.argument("name")
def use(name: str) -> None:
    """Make a saved connection the default. `local` is the member on this machine."""
    profiles = load_profiles()
    get_profile(profiles, name)
    profiles.current = name
    save_profiles(profiles)
    click.echo(f"Profile {name} is now the default.")
    _report_variables()


@profile.command("set-endpoints", example="profile set-endpoints prod https://10.1.0.1:2379 https://10.1.0.2:2379")
@click.argument("name")
@click.argument("urls", metavar="URL...", nargs=-1, required=True)
def set_endpoints(name: str, urls: tuple[str, ...]) -> None:
    """Replace the endpoints of a saved connection, after its cluster has moved.

    The profile keeps its certificates and its user. The command does not connect, so the new members need not be
    running. As in `login`, a URL without a scheme uses https://.
    """
    if name == LOCAL:
        raise CommandError(f"{LOCAL!r} is always the member on this machine", ExitStatus.BAD_ARGUMENTS)
    endpoints = tuple(url if "://" in url else f"https://{url}" for text in urls for url in text.split(","))
    with as_command_error(ValueError, status=ExitStatus.BAD_ARGUMENTS):
        for url in endpoints:
            Endpoint.parse(url)
    profiles = load_profiles()
    profiles.saved[name] = replace(get_profile(profiles, name), endpoints=endpoints)
    save_profiles(profiles)
    click.echo(f"Profile {name} now connects to {','.join(endpoints)}.")


@profile.command("remove")
@click.argument("name")
def remove_profile(name: str) -> None:
    """Remove a saved connection."""
    profiles = load_profiles()
    get_profile(profiles, name)
    profiles.saved.pop(name, None)
    if profiles.current == name:
        profiles.current = LOCAL
    save_profiles(profiles)
    click.echo(f"Removed profile {name}.")
