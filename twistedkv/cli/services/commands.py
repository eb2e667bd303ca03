"""``service``: the group of the commands for services."""

import click

from twistedkv.cli.command import Group
from twistedkv.cli.services.listing import list_instances
from twistedkv.cli.services.maintenance import disable, enable, forget
from twistedkv.cli.services.register import register
from twistedkv.cli.services.serve import serve


@click.group(cls=Group, commands=[register, list_instances, disable, enable, forget, serve])
def service() -> None:
    """Register services, and discover them over DNS or HTTP."""
