"""The option of each command that passes signals on to a program."""

from __future__ import annotations

import click

signal_group_option = click.option(
    "--signal-group",
    "signals_group",
    is_flag=True,
    help="Send SIGTERM, SIGINT and SIGQUIT to the program's whole process group, not only to its main process.",
)
