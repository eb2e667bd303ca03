"""The paths of a member that ``tkv setup`` has installed."""

from pathlib import Path
from typing import Final

# This directory is the same on all members. /etc/twistedkv may have other files.
SHARED_DIRECTORY: Final = Path("/etc/twistedkv.d")
CONFIG_FILE: Final = SHARED_DIRECTORY / "cluster.toml"
KEY_FILE: Final = SHARED_DIRECTORY / "encryption.key"
S3_VARIABLES_FILE: Final = SHARED_DIRECTORY / "s3.env"
MEMBER_VARIABLES_FILE: Final = Path("/etc/default/twistedkv")
DATA_DIRECTORY: Final = Path("/var/lib/twistedkv")
