"""The text of the files that ``tkv setup`` writes. Values have no control characters."""

import json
from collections.abc import Mapping
from importlib.resources import files
from pathlib import Path
from typing import Final

from twistedkv.files import layout

USER: Final = "twistedkv"
# The ID is the same on all machines, so that they can share a backup directory. Neither useradd nor systemd assigns it.
USER_ID: Final = 61000

SYSTEM_USER: Final = f'u {USER} {USER_ID} "twistedkv member" {layout.DATA_DIRECTORY}\n'


def unit() -> str:
    """The unit that ``contrib`` links to."""
    return files(__package__).joinpath("twistedkv.service").read_text("utf-8")


def drop_in(program: Path, backup_directory: Path | None) -> str:
    """What this machine adds to the unit."""
    lines = [
        "# To add your own settings, run `systemctl edit twistedkv`.",
        "[Service]",
        f"User={USER}",
        f"EnvironmentFile=-{layout.S3_VARIABLES_FILE}",
        "ExecStart=",
        f"ExecStart={_unit_word(str(program))} --data-dir={layout.DATA_DIRECTORY} --config-file={layout.CONFIG_FILE}",
    ]
    if backup_directory is not None:  # With the minus sign, the member also starts while the directory is unavailable.
        lines.append(f"ReadWritePaths={_unit_word(f'-{backup_directory}')}")
    return "\n".join([*lines, ""])


def cluster_options(backup_dir: str, *, is_new_cluster: bool = True) -> str:
    """The configuration file that all members share."""
    return f"""\
# Options that are the same on all members. `tkv help configuration` lists all options.
# After a change, copy this directory to the other members. Then run `sudo tkv setup` and
# `sudo systemctl restart twistedkv` on one member at a time.

# Encrypts the data and the backups. Without a copy of this key, you cannot restore a backup.
encryption-key-file = "{layout.KEY_FILE}"

# A client's certificate names its user. That of a member names the administrator, for `sudo tkv`.
client-cert-auth = true

# With true, every client could use etcd's old v2 API, regardless of users and quotas.
enable-v2 = false

# How long earlier values stay in the database, for `tkv history` and `tkv revert`.
auto-compaction-retention = "24h"

# At this percentage of the database's quota, the oldest values are deleted sooner, so that writes can continue.
# 80 is recommended; 0 disables this.
auto-compaction-threshold = {80 if is_new_cluster else 0}

# A snapshot is written here every hour, and the changes in between every 10 seconds.
backup-dir = {json.dumps(backup_dir, ensure_ascii=False)}

# Keep a week of hourly snapshots with their changes, for point-in-time recovery, and four weekly snapshots.
backup-keep = "24,168h,4w"

# Room for three read replicas, and for one member that is joining.
max-learners = 4

# Record who has changed which key.
# audit-log = "{layout.DATA_DIRECTORY}/audit.log"

# Serve metrics and health checks to the network, without authentication.
# listen-metrics-urls = "http://0.0.0.0:2381"
"""


def variables(comment: str, values: Mapping[str, str]) -> str:
    """A file for ``EnvironmentFile=``. The values have no single quotes."""
    return "".join([f"# {comment}\n", *(f"{name}='{value}'\n" for name, value in values.items())])


def _unit_word(text: str) -> str:
    """Quote text as systemd.syntax(7) describes."""
    return json.dumps(text.replace("%", "%%"), ensure_ascii=False)
