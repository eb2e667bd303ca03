"""``setup``: the options and the output of :mod:`twistedkv.setup`."""

import os
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

import click

from twistedkv.cli.command import Command
from twistedkv.cli.failures import CommandError, ExitStatus, as_root
from twistedkv.cli.options import ANY_PATH
from twistedkv.client.config.profiles import LOCAL
from twistedkv.files import layout

if TYPE_CHECKING:  # slow to import
    from twistedkv.setup.options import MemberSetup
    from twistedkv.setup.steps import Step


@click.command(cls=Command)
@click.option(
    "--backup-dir",
    metavar="PATH",
    type=ANY_PATH,
    help="Start a new cluster, with backups in this directory or in s3://BUCKET/PREFIX.",
)
@click.option(
    "--join",
    metavar="TOKEN|PATH",
    type=ANY_PATH,
    envvar="TWISTEDKV_JOIN",
    help="Join a cluster with the token from `tkv member invite`.",
)
@click.option("--name", metavar="NAME", help="Name of the member.  [default: the invitation's, or the host name]")
@click.option(
    "--address",
    metavar="HOST",
    help="IP address or host name at which other machines reach this one.  [default: that of the route to them]",
)
@click.option(
    "--storage",
    metavar="URL",
    envvar="TWISTEDKV_STORAGE",
    help="An empty PostgreSQL or MySQL database for this member, instead of SQLite. To keep its password out of "
    "sudo's log, set TWISTEDKV_STORAGE in a shell of root instead.",
)
@click.option("--replica", is_flag=True, help="Join as a replica, which never votes.")
@click.option("--dry-run", is_flag=True, help="Print the steps as a shell script, and change nothing.")
def setup(backup_dir: str | None, replica: bool, dry_run: bool, **member_options: str | None) -> None:
    """Install a production member on this machine, as a systemd service.

    The member has authentication, encryption at rest, compaction and automatic backups, and no v2 API. Afterwards,
    `sudo tkv` works as the administrator on this machine. `tkv help production` is a complete guide.

    The options and the encryption key that all members share are in /etc/twistedkv.d. Copy that directory to a machine
    before it joins. The options of a single member are in /etc/default/twistedkv. For a bucket, write AWS's variables
    into /etc/twistedkv.d/s3.env; with --backup-dir or --join, those in the environment are saved there.

    You can repeat the command, for example after a failure. It does only what is missing, and never replaces a key,
    data or a file that you have edited. The output of --dry-run contains the token and the passwords, but no key.

    \b
    Examples:
      sudo /opt/twistedkv/bin/tkv setup --backup-dir=/mnt/backups
      sudo /opt/twistedkv/bin/tkv setup --join tkv1CgFiEAEa...
    """
    from twistedkv.config.sources import ConfigError  # slow to import
    from twistedkv.setup import checks, options, plan
    from twistedkv.setup.steps import InstallError
    from twistedkv.storage.backend import BackendError

    for flag, text in {"backup-dir": backup_dir, **member_options}.items():
        if text == "":  # The shell command or variable that should have provided the value has failed.
            raise CommandError(f"--{flag} is empty", ExitStatus.BAD_ARGUMENTS)
    if replica and not member_options["join"]:
        raise CommandError("--replica requires --join", ExitStatus.BAD_ARGUMENTS)
    flags = {flag: text for flag, text in member_options.items() if text} | ({"replica": "true"} if replica else {})
    try:
        if not dry_run:
            checks.check_machine()
        member = options.resolve(backup_dir or "", flags, os.environ)
        if not member.has_compaction_threshold:
            advice = f"to turn it on, set auto-compaction-threshold = 80 in {layout.CONFIG_FILE} on all members"
            click.echo(
                f"Warning: the compaction threshold is off, so history can fill the database; {advice}", err=True
            )
        steps = plan.steps_for(member)
        if dry_run:
            _print_script(steps)
            return
        checks.check_member(member)
        if all(step.is_done() for step in steps):
            click.echo(f"Member {member.config.name} is set up and running. Nothing was changed.")
            return
        # If the last step is not done, this run completes the initial setup.
        was_running = plan.is_running() and steps[-1].is_done()
        checks.check_as_service(member)
        _run(steps)
        for note in plan.notes_on(member):
            click.echo(f"Warning: {note}", err=True)
        click.echo("\n".join(["", *_summary(member, was_running)]))
    except InstallError as error:
        raise CommandError(str(error), hint=error.hint) from error
    except (ConfigError, BackendError) as error:
        raise CommandError(str(error), ExitStatus.BAD_ARGUMENTS) from error


def _print_script(steps: Sequence[Step]) -> None:
    from twistedkv.setup.steps import PREAMBLE

    pending = [f"# {step.title}\n{step.script}\n" for step in steps if not step.is_done()]
    click.echo("\n".join([f"#!/bin/sh\n{PREAMBLE}", *pending]), nl=False)


def _run(steps: Sequence[Step]) -> None:
    for step in steps:
        if not step.is_done():
            click.echo(step.title)
            step.run()


def _summary(member: MemberSetup, was_running: bool) -> Iterator[str]:
    from twistedkv.app.data.urls import without_password
    from twistedkv.cli.connections.target import load_profiles

    config = member.config
    yield f"Member {config.name} is running at {config.advertise_client_urls[0]}."
    yield f"Its data is in {without_password(config.storage)}."
    if was_running:
        yield f"If you have changed its options or upgraded twistedkv, run: {as_root('systemctl restart twistedkv')}"
        return
    if (profile := load_profiles().current) != LOCAL:
        command = as_root(f"tkv profile use {LOCAL}")
        yield f"root's default profile is {profile}. To use this member instead, run: {command}"
    if not config.join:
        yield f"Keep a copy of {layout.SHARED_DIRECTORY} in a safe place. Without its key, you cannot restore a backup."
    yield f"To add another member, run: {as_root('tkv member invite NAME')}"
    yield f"To check the cluster, run: {as_root('tkv doctor --production')}"
