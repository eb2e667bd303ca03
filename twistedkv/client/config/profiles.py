"""The connections that ``tkv login`` has saved."""

import json
import os
import stat
import sys
from collections.abc import Iterable
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Final

from twistedkv.client.config.options import SetupError

LOCAL: Final = "local"  # The name of the built-in profile for the member on this machine. It is never saved.


@dataclass(frozen=True, slots=True)
class Profile:
    """A saved connection. Fields that have their default are not set."""

    endpoints: tuple[str, ...] = ()
    cacert: str = ""
    cert: str = ""
    key: str = ""
    user: str = ""
    password: str = ""
    password_command: str = ""  # A shell command that prints the password, which is then not saved.
    insecure_skip_tls_verify: bool = False
    auto_sync: bool = True


@dataclass(slots=True)
class ProfileStore:
    """The saved profiles by name, and the selected one."""

    saved: dict[str, Profile] = field(default_factory=dict)
    current: str = LOCAL

    def get(self, name: str) -> Profile:
        """The profile of this name; an empty one for :data:`LOCAL`."""
        if name == LOCAL:
            return Profile()
        if name not in self.saved:
            known = ", ".join([LOCAL, *self.saved])
            raise SetupError(
                f"there is no profile {name!r}, only {known}; create it with `tkv login URL --profile={name}`",
            )
        return self.saved[name]


def ask_password_command(command: str) -> str | None:
    """The password that a profile's shell command prints; None without a command.

    The command may ask the user, as a password manager does. So it keeps the terminal, and has no time limit.
    """
    if not command:
        return None
    import subprocess  # This module is slow to import, and seldom needed.

    done = subprocess.run(command, shell=True, stdout=subprocess.PIPE, check=False)
    if done.returncode:
        raise SetupError(f"the password command failed: {command}", "command")
    return done.stdout.decode().rstrip("\r\n")


def profiles_file() -> Path:
    home = os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config"
    return Path(home) / "twistedkv" / "profiles.json"


def members_file(endpoints: Iterable[str], cacert: str) -> Path | None:
    """The file in which auto-sync keeps the members of the cluster at these endpoints."""
    from hashlib import sha256  # This module is slow to import, and only auto-sync needs it.

    name = sha256(os.fsencode(" ".join([*endpoints, cacert and os.path.abspath(cacert)]))).hexdigest()[:16]
    try:
        return profiles_file().parent / "members" / f"{name}.json"
    except RuntimeError:  # The account has no home directory.
        return None


def load_profiles() -> ProfileStore:
    """Read the saved profiles, if there are any."""
    path = profiles_file()
    try:
        with open(path, "rb") as file:
            mode = stat.S_IMODE(os.fstat(file.fileno()).st_mode)
            if mode & 0o077 and sys.platform != "win32":  # Windows reports 0o666, whatever the permissions.
                import shlex  # This module is seldom needed.

                raise SetupError(
                    f"other users can read the passwords in {path}; run `chmod 600 {shlex.quote(str(path))}`", "file"
                )
            read = json.load(file)
        known = {field.name for field in fields(Profile)}  # Fields from later versions are ignored.
        saved = {}
        for name, values in read["profiles"].items():
            known_values = {key: value for key, value in values.items() if key in known}
            saved[name] = Profile(**known_values | {"endpoints": tuple(values.get("endpoints", ()))})
        return ProfileStore(saved, str(read["current"]))
    except FileNotFoundError:
        return ProfileStore()
    except SetupError:
        raise
    except UnicodeDecodeError as error:
        from twistedkv.files.lines import undecodable_line  # This module is seldom needed.

        raise SetupError(f"line {undecodable_line(error)} of {path} is not UTF-8", "file") from None
    except OSError as error:
        raise SetupError(f"cannot read {path}: {error.strerror}", "file") from None
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        raise SetupError(f"{path} is damaged; repair or delete it: {error}", "file") from None
