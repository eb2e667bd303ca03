"""Lets a long-running process import at its start what its functions would import later.

An upgrade replaces the files under a running process. A module that is imported after that belongs to another release
than the rest, or no longer exists.
"""

import sys
from collections.abc import Callable, Collection
from importlib import import_module
from typing import Final

# For each module, what its functions import and a long-running process would otherwise lack. A leading dot stands for
# this package. tests/system/process/test_late_imports.py reports what is missing here.
LATE_IMPORTS: Final = {
    ".admin.users.teams": "rich.cells",
    ".agent.supervisor.reaping": "ctypes",
    ".api.http.site": ".api.http.websocket",
    ".app.data.wal": ".storage.sql.log.table",
    ".app.member.api": ".app.member.console .console.sessions .console.site",
    ".app.member.assembly": ".app.member.standby",
    ".app.member.directory": ".app.data.offline",
    ".app.pki.cluster.joining": ".client.invitations",
    ".app.pki.renewal": ".app.pki.files.shared",
    ".app.platform": ".app.data.discovery .app.restore.verifyworker .server.bootstrap.firststart "
    ".server.diagnosis.links",
    ".app.process.logging": "twisted.python.syslog",
    ".app.repair.integrity": ".storage.sql.checks.tables",
    ".app.service": ".app.member.assembly .app.member.client .client.transport.channel",
    ".cli.admin.certs": ".app.pki.files.directory .app.pki.files.issuing .app.pki.files.signing",
    ".cli.command": ".gocompat.forms difflib unicodedata",
    ".cli.connections.target": ".cli.files .cli.terminal",
    ".cli.encoding": ".text.printable rich.cells",
    ".cli.files": ".files.private",
    ".cli.keyspace.listing": ".cli.admin.whoami .console.permissions",
    ".cli.kv.lease": ".client.concurrency.lease",
    ".cli.local": ".cli.manual.pages .cli.manual.search",
    ".cli.main": ".config.redaction traceback",
    ".cli.manual.pages": ".cli.manual.formatting",
    ".cli.services.serve": ".agent.dns.service",
    ".cli.session": ".cli.connections.discovery .cli.connections.oneshot .client.transport.channel "
    "twisted.internet.reactor",
    ".cli.terminal": "rich.console rich.live rich.progress rich.text",
    ".client.config.profiles": ".files.lines hashlib shlex subprocess",
    ".client.discovery.checks.healthcheck": ".client.discovery.checks.grpcprobe .client.discovery.checks.httpprobe "
    ".client.discovery.checks.tcpprobe .client.loopthread",
    ".client.transport.channel": ".client.transport.openssl",
    ".client.transport.endpoints": ".protocols.sockets.reasons .protocols.sockets.transport twisted.internet.endpoints",
    ".client.transport.renewal": ".client.transport.cafile .files.access .protocols.tls.issued",
    ".config.addresses": "ifaddr",
    ".config.invitations": ".pb.certificates_pb2",
    ".config.memory": "resource",
    ".keyspace.syntax": ".keyspace.yamlloader",
    ".keyspace.validity": ".keyspace.yamlloader",
    ".plugins.mysql": ".storage.mysql.log .storage.sql.backend",
    ".plugins.postgresql": ".storage.postgresql.dialect .storage.postgresql.log .storage.sql.backend",
    ".protocols.tls.certificates": "cryptography.x509 service_identity.hazmat",
    ".protocols.tls.contexts": ".protocols.tls.issuers",
    ".server.auth.tokens": "jwt",
    ".server.backup.s3": "boto3.session botocore.config botocore.loaders botocore.session",
    ".server.bootstrap.firststart": ".server.bootstrap.dns",
    ".storage.mysql.dialect": ".storage.mysql.driver .storage.mysql.owner .storage.mysql.roles",
    ".storage.postgresql.dialect": ".storage.postgresql.libpq",
    ".storage.postgresql.servers": ".storage.postgresql.libpq .storage.postgresql.roles",
}
# The packages of extras may be absent, and so may parts of the standard library, such as fcntl on Windows.
_OPTIONAL: Final = {"boto3", "botocore", "psycopg", "pymysql", *sys.stdlib_module_names}


def _print_warning(text: str) -> None:
    print(f"Warning: {text}", file=sys.stderr)


def import_ahead(*modules: str, without: Collection[str] = (), warn: Callable[[str], None] = _print_warning) -> None:
    """Import ``modules``, and the late imports of all loaded modules, directly or not.

    In a command, this installs the default reactor if there is none.

    Args:
        without: modules or packages that this process will not need.
        warn: is called for each import that fails. The process continues, because it may never need that module.
    """
    unneeded = tuple(f"{name}." for name in without)
    wanted, left = list(modules), dict(LATE_IMPORTS)
    while (loaded := [importer for importer in left if _absolute(importer) in sys.modules]) or wanted:
        wanted += [_absolute(name) for importer in loaded for name in left.pop(importer).split()]
        for module in dict.fromkeys(name for name in wanted if not f"{name}.".startswith(unneeded)):
            try:
                import_module(module)
            except Exception as error:
                if not _is_expected(error):
                    warn(f"cannot import {module} ({type(error).__name__}: {error}); check the installation")
        wanted = []


def _is_expected(error: Exception) -> bool:
    """Whether an import has failed only because something optional is absent."""
    if sys.platform == "win32" and isinstance(error, AttributeError):  # Windows lacks names such as signal.SIGQUIT.
        return getattr(error.obj, "__name__", None) in sys.stdlib_module_names
    return isinstance(error, ModuleNotFoundError) and error.name in _OPTIONAL


def _absolute(name: str) -> str:
    return f"twistedkv{name}" if name.startswith(".") else name
