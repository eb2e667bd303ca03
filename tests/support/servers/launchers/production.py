"""Gives the members that tests start all features of a production cluster, if TWISTEDKV_PRODUCTION=1 is set.

Each member then encrypts its data, and has an audit log, automatic backups and automatic compaction, unless the test
sets that option itself. A new cluster gets quotas that no test reaches. If its clients need a certificate, it also gets
authentication, in which the tests' certificate is a user with the role root.

No answer may depend on these features, so the tests stay the same. A test that sets up one of them itself, or needs it
to be off, names it in ``not_preset`` or ``leave_out`` of ``ServerCase``. ``make test-production`` sets the variable.
"""

import atexit
import json
import os
import tempfile
from collections.abc import Collection
from contextlib import closing
from functools import cache
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from tests.support.security.encryption import write_keys
from twistedkv.protocols.tls.issued import CLIENT_NAME

AUTHENTICATION, BACKUPS, ENCRYPTION, QUOTAS = "authentication", "backups", "encryption", "quotas"
AUDIT_LOG = "audit log"
ALL = frozenset((AUTHENTICATION, BACKUPS, ENCRYPTION, QUOTAS, AUDIT_LOG, "compaction"))

features = ALL if os.environ.get("TWISTEDKV_PRODUCTION") == "1" else frozenset()  # those of the running test

_UNREACHED = 1 << 40
_QUOTAS = (
    {"prefix": "", "size_bytes": _UNREACHED, "keys": _UNREACHED},
    {"every_user": True, **dict.fromkeys(("writes", "reads", "watches", "leases"), _UNREACHED)},
)


@cache
def _key_file() -> Path:
    scratch = tempfile.TemporaryDirectory(prefix="twistedkv-key-")
    atexit.register(scratch.cleanup)
    write_keys(path := Path(scratch.name, "keys"), b"p" * 32)
    return path


def command_variables() -> dict[str, str]:
    """The variables with which ``tkv`` reads the members' databases and backups."""
    return {"TWISTEDKV_ENCRYPTION_KEY_FILE": str(_key_file())} if ENCRYPTION in features else {}


def member_variables(directory: Path, arguments: Collection[str]) -> dict[str, str]:
    """The variables of the member in ``directory``. It shares its backups with the members beside it."""
    if not features:
        return {}
    directory, given = directory.absolute(), " ".join(arguments)
    backups = directory.parent / "production-backups"
    backups.mkdir(parents=True, exist_ok=True)
    directory.mkdir(exist_ok=True)
    presets = (  # each with the text by which the test's own arguments take precedence
        (AUTHENTICATION, "-urls=http:", "CLIENT_CERT_AUTH", "--cert-file" not in given and "https:" in given),
        (BACKUPS, "--backup-dir", "BACKUP_DIR", backups),
        (ENCRYPTION, "--encryption-key", "ENCRYPTION_KEY_FILE", _key_file()),
        (AUDIT_LOG, "--audit-log", "AUDIT_LOG", directory / "production-audit.log"),
        ("compaction", "--auto-compaction", "AUTO_COMPACTION_RETENTION", "7d"),
    )
    return {
        f"TWISTEDKV_{name}": str(value)
        for feature, own, name, value in presets
        if feature in features and value and own not in given
    }


def set_up(connection: HTTPConnection, *, has_certificate: bool) -> None:
    """Set the quotas of a new cluster and enable authentication, unless that was done through another member."""

    def post(path: str, **request: Any) -> Any:
        connection.request("POST", f"/v3/{path}", json.dumps(request))
        return json.loads(connection.getresponse().read())

    with closing(connection):
        if QUOTAS in features and not post("quota/list").get("quotas"):
            for quota in _QUOTAS:  # they are refused until all members run
                post("quota/set", quota=quota)
        if AUTHENTICATION in features and has_certificate and not post("auth/status").get("enabled"):
            for user in ("root", CLIENT_NAME):
                post("auth/user/add", name=user, options={"no_password": True})
                post("auth/user/grant", user=user, role="root")
            answer = post("auth/enable")
            assert "error" not in answer, answer
