"""Combines the options of ``tkv setup`` with the files of an earlier run or of another member."""

import os
import socket
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from twistedkv.config.addresses import own_addresses
from twistedkv.config.files import read_file
from twistedkv.config.invitations import InvitationToken
from twistedkv.config.load import KNOWN, load_config
from twistedkv.config.options import Config
from twistedkv.files import layout
from twistedkv.files.environment import parse_environment
from twistedkv.server.backup.s3 import SCHEME
from twistedkv.setup import templates
from twistedkv.setup.steps import InstallError, is_edited
from twistedkv.storage.wal.files import WAL

# systemd keeps the data here, and makes the data directory a link to it.
PRIVATE_DATA_DIRECTORY: Final = Path("/var/lib/private/twistedkv")

# Those variables of AWS that a service can use. Others name temporary credentials, or files in a home directory.
_S3_VARIABLES: Final = (
    *("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_REGION", "AWS_DEFAULT_REGION"),
    *("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_CA_BUNDLE"),
)
_SET_BY_UNIT: Final = {
    **dict.fromkeys(("TWISTEDKV_DATA_DIR", "ETCD_DATA_DIR", "data-dir"), layout.DATA_DIRECTORY),
    **{prefix + name: layout.CONFIG_FILE for prefix in ("TWISTEDKV_", "ETCD_") for name in ("CONFIG_FILE", "CONFIG")},
}
_JOIN: Final = "TWISTEDKV_JOIN"
_EDITED: Final = "`tkv setup` does not change an edited file, so edit it, or move it away"
_RESTART: Final = "edit that file, and then run `tkv setup` and `systemctl restart twistedkv` as root"


@dataclass(frozen=True, slots=True)
class MemberSetup:
    """The member as it will be after the setup."""

    # Until the configuration file is written, this has only those of the file's options that are checked.
    config: Config
    has_data: bool
    cluster_options: str | None  # The new text of the configuration file; None keeps the file.
    member_variables: Mapping[str, str]
    s3_variables: Mapping[str, str]

    @property
    def is_new_cluster(self) -> bool:
        """Whether the member will bootstrap a cluster without data."""
        return not (self.has_data or self.config.join)

    @property
    def has_compaction_threshold(self) -> bool:
        """Whether the member will delete old history before its database is full."""
        return bool(self.config.auto_compaction_threshold or (self.cluster_options and self.is_new_cluster))

    @property
    def backup_directory(self) -> Path | None:
        """The directory for the backups; None if they go to a bucket, or are disabled."""
        where = self.config.backup_dir
        return Path(where) if where and not where.startswith(SCHEME) else None


def resolve(backup_dir: str, member_flags: Mapping[str, str], environment: Mapping[str, str]) -> MemberSetup:
    """Decide on the member's options. Once a member has data, they can only be changed in its files.

    Args:
        backup_dir: empty if it is not given.
        member_flags: the given server options that differ between members, by flag.
        environment: the process's variables, for the credentials of a bucket.

    Raises:
        InstallError, ConfigError: the options are invalid, or contradict the files.
    """
    has_data = any(map(_has_data, (layout.DATA_DIRECTORY, PRIVATE_DATA_DIRECTORY)))
    if backup_dir and "://" not in backup_dir:
        backup_dir = os.path.abspath(backup_dir)
    if not backup_dir.isprintable():
        raise InstallError("--backup-dir has a control character")
    variables = _member_variables(member_flags, has_data)
    _check_shared_files(is_joining=_JOIN in variables, has_data=has_data, has_backup_dir=bool(backup_dir))
    text = _cluster_options(backup_dir, is_fixed=has_data or _JOIN in variables)

    flags = {"data-dir": str(layout.DATA_DIRECTORY)}
    if text is None:
        flags["config-file"] = str(layout.CONFIG_FILE)
    else:
        flags |= {"backup-dir": backup_dir, "encryption-key-file": str(layout.KEY_FILE)}
    _check_not_overridden(environment)
    empty = {name: "" for name, value in variables_in(layout.MEMBER_VARIABLES_FILE).items() if not (value or has_data)}
    # The options are passed as flags, so that errors name the flags.
    config = load_config({**flags, **member_flags}, empty | variables | variables_in(layout.S3_VARIABLES_FILE))
    # Without these options, the variables in root's shell may have nothing to do with the backups.
    may_change = config.backup_dir.startswith(SCHEME) and (backup_dir or "join" in member_flags)
    return MemberSetup(config, has_data, text, variables, _s3_variables(environment if may_change else {}))


def variables_in(path: Path) -> dict[str, str]:
    """The variables in a file for ``EnvironmentFile=``; none if it does not exist."""
    try:
        return parse_environment(path.read_bytes())
    except FileNotFoundError:
        return {}
    except ValueError as error:
        raise InstallError(f"{path}: {error}") from None


def _check_not_overridden(environment: Mapping[str, str]) -> None:
    """Refuse the settings that the flags in the unit would silently override."""
    places = {str(path): variables_in(path) for path in (layout.MEMBER_VARIABLES_FILE, layout.S3_VARIABLES_FILE)}
    places[str(layout.CONFIG_FILE)] = read_file(KNOWN, str(layout.CONFIG_FILE)) if layout.CONFIG_FILE.exists() else {}
    places["your environment"] = {"TWISTEDKV_DATA_DIR": environment.get("TWISTEDKV_DATA_DIR", "")}
    for place, settings in places.items():
        for name, used in _SET_BY_UNIT.items():
            if (text := settings.get(name)) and Path(text) != used:
                hint = f"remove {name}; to keep the data on another disk, mount that at {PRIVATE_DATA_DIRECTORY}"
                raise InstallError(f"{place} sets {name} to {text}, but the service always uses {used}", hint)


def _has_data(directory: Path) -> bool:
    """Whether a directory has a member's data. The CA's certificate is there once it has joined or bootstrapped."""
    return WAL.exists(directory / "wal") or (directory / "pki" / "ca.crt").exists()


def _member_variables(flags: Mapping[str, str], has_data: bool) -> dict[str, str]:
    path = layout.MEMBER_VARIABLES_FILE
    given = _as_variables(flags)
    # The member treats an empty option as unset.
    current = {name: text for name, text in variables_in(path).items() if text or not name.startswith("TWISTEDKV_")}
    if has_data and _JOIN in given and given[_JOIN] != current.get(_JOIN):
        raise InstallError(
            "this machine already has a member, which did not join with this invitation",
            f"to discard its data, run `systemctl stop twistedkv` as root, and delete {PRIVATE_DATA_DIRECTORY}",
        )
    if not (path.exists() and (has_data or is_edited(path))):
        outdated = ("TWISTEDKV_NAME", "TWISTEDKV_REPLICA") if _JOIN in given else ()  # A new invitation has these.
        return _with_defaults({name: text for name, text in current.items() if name not in outdated} | given)
    wanted = given if has_data else _with_defaults(current | given)
    if changed := ", ".join(name for name in wanted if wanted[name] != current.get(name)):
        hint = _RESTART if has_data else _EDITED
        if has_data and "TWISTEDKV_STORAGE" in changed:
            hint = f"first copy the data, as `tkv help databases` describes; {hint}"
        raise InstallError(f"{path} has another value for {changed}, or none", hint)
    return current


def _with_defaults(variables: dict[str, str]) -> dict[str, str]:
    if _JOIN in variables:  # The invitation has the name, and the member chooses its address.
        return variables
    address = variables.get("TWISTEDKV_ADDRESS") or next(iter(own_addresses("0.0.0.0")), "")
    if not address:
        raise InstallError("this machine has no network address", "configure the network, or set --address")
    return _as_variables({"name": socket.gethostname().partition(".")[0], "address": address}) | variables


def _as_variables(flags: Mapping[str, str]) -> dict[str, str]:
    if "join" in flags:  # The service could not read a file with the token.
        try:
            token = InvitationToken.read(flags["join"])
        except ValueError as error:
            raise InstallError(f"--join cannot be used: {error}") from None
        flags = {**flags, "join": token.text, **({"replica": "true"} if token.is_replica else {})}
    return _checked({f"TWISTEDKV_{flag.upper()}": text for flag, text in flags.items()})


def _checked(variables: dict[str, str]) -> dict[str, str]:
    for name, text in variables.items():
        if "'" in text or not text.isprintable():
            raise InstallError(f"{name} would have a single quote or a control character", "in a URL, write ' as %27")
    return variables


def _check_shared_files(*, is_joining: bool, has_data: bool, has_backup_dir: bool) -> None:
    """Refuse to create a second key for existing data, or a second cluster from the files of the first one."""
    copy = f"copy the directory {layout.SHARED_DIRECTORY} from a member to this machine, and run the command again"
    for path in (layout.CONFIG_FILE, layout.KEY_FILE) if is_joining else ():
        if not path.exists():
            raise InstallError(f"{path} is missing", copy)
    if has_data and not layout.KEY_FILE.exists():
        raise InstallError(
            f"{layout.DATA_DIRECTORY} has the data of a member, but {layout.KEY_FILE} is missing",
            "put the member's key there; if the data is not encrypted, see `tkv help security encrypt data`",
        )
    if layout.CONFIG_FILE.exists() and not (is_joining or has_data or layout.MEMBER_VARIABLES_FILE.exists()):
        raise InstallError(
            f"{layout.CONFIG_FILE} is from an existing cluster, so specify --join",
            f"to start another cluster, move {layout.SHARED_DIRECTORY} away",
        )
    if not (is_joining or layout.CONFIG_FILE.exists() or has_backup_dir):
        raise InstallError(
            "specify --backup-dir to start a new cluster, or --join to join one",
            "backups go to s3://BUCKET/PREFIX, or to a directory that is mounted from another machine",
        )


def _cluster_options(backup_dir: str, *, is_fixed: bool) -> str | None:
    path = layout.CONFIG_FILE
    if not path.exists() or (backup_dir and not is_fixed and not is_edited(path)):
        return templates.cluster_options(backup_dir, is_new_cluster=not is_fixed)
    if backup_dir and backup_dir != read_file(KNOWN, str(path)).get("backup-dir"):
        raise InstallError(f"{path} has another backup-dir", _RESTART)
    return None


def _s3_variables(environment: Mapping[str, str]) -> dict[str, str]:
    given = _checked({name: environment[name] for name in _S3_VARIABLES if environment.get(name)})
    path = layout.S3_VARIABLES_FILE
    current = variables_in(path)
    if is_edited(path) and (changed := ", ".join(name for name in given if given[name] != current.get(name))):
        raise InstallError(f"{path} differs from your environment in {changed}", "unset the variables, or edit it")
    return current | given
