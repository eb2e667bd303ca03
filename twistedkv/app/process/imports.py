"""Chooses the modules that a member's process imports at its start; see :mod:`twistedkv.app.process.lateimports`."""

from twisted.logger import Logger

from twistedkv.app.process.lateimports import import_ahead
from twistedkv.config.options import Config

_log = Logger()


def import_for_member(config: Config) -> None:
    """Import all that a member may need. The large modules of features that are off are left out, to save memory."""
    from twistedkv.plugins import BUILT_IN
    from twistedkv.server.backup.s3 import SCHEME

    uses_s3 = config.backup_dir.startswith(SCHEME)
    is_needed = {
        "boto3 botocore": uses_s3,
        "jwt": config.auth_token.startswith("jwt"),
        "twistedkv.app.member.console twistedkv.console.sessions twistedkv.console.site": config.enable_ui,
        "twistedkv.app.restore.verifyworker": config.backup_dir,
        "twistedkv.server.bootstrap.dns": config.discovery_srv,
        "twistedkv.app.data.discovery": config.discovery_token,
    }
    # These modules are imported by their names, and not by statements.
    modules = ["boto3.s3.inject"] if uses_s3 else []
    if plugin := BUILT_IN.get(config.storage.partition(":")[0].lower()):
        modules.append(plugin.partition(":")[0])
    without = " ".join(names for names, needed in is_needed.items() if not needed).split()
    import_ahead(*modules, without=without, warn=lambda text: _log.warn("{text}", text=text))
