"""The entry point of ``tkv``, and the list of its commands."""

import gc
import locale
import os
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NoReturn

import click

import twistedkv
from twistedkv.cli.command import COMPLETE_VARIABLE, PROGRAM_NAMES, LazyCommand, LazyGroup
from twistedkv.cli.failures import CommandError, ExitStatus, SignalError, file_error, hint
from twistedkv.cli.options import GLOBAL_OPTIONS, GlobalSettings
from twistedkv.errors import AuthFailedError, KVError, PermissionDeniedError

_KEYS: Final = "Keys and values"
_BROWSE: Final = "Browse and edit keys"
_CLUSTER: Final = "Cluster"
_DIAGNOSTICS: Final = "Diagnostics"
_USERS: Final = "Users and permissions"
_COORDINATION: Final = "Locks and elections"
_SERVICES: Final = "Services and settings"
_BACKUP: Final = "Backup and migration"
_SETUP: Final = "Setup and help"

# Windows lacks these modules, or parts of them.
_OF_SYSTEM: Final = ("fcntl", "resource", "os", "select", "signal", "socket", "time")

COMMANDS: Final = {
    "put": LazyCommand("kv.keys:put", "Put a key.", _KEYS),
    "get": LazyCommand("kv.keys:get", "Get a key or a range of keys.", _KEYS),
    "del": LazyCommand("kv.keys:delete", "Delete a key or a range of keys.", _KEYS),
    "txn": LazyCommand("kv.txn:txn", "Run several requests in one transaction.", _KEYS),
    "watch": LazyCommand("kv.watch:watch", "Print changes to keys as they happen.", _KEYS),
    "lease": LazyCommand("kv.lease:lease", "Create, renew and revoke leases.", _KEYS),
    "compaction": LazyCommand("kv.keys:compaction", "Delete old revisions.", _KEYS),
    "curl": LazyCommand("curl.command:curl", "Run curl with the server and certificates of tkv.", _KEYS),
    "ui": LazyCommand("ui:ui", "Open the web console in a browser.", _BROWSE),
    "ls": LazyCommand("keyspace.listing:ls", "List one level of keys, with counts and sizes.", _BROWSE),
    "tree": LazyCommand("keyspace.listing:tree", "Show keys as a tree, with counts and sizes.", _BROWSE),
    "edit": LazyCommand("keyspace.edit:edit", "Edit a value in your editor.", _BROWSE),
    "history": LazyCommand("keyspace.history:history", "Show the revisions of a key.", _BROWSE),
    "diff": LazyCommand("keyspace.diff:diff", "Compare prefixes, times, revisions or clusters.", _BROWSE),
    "revert": LazyCommand("keyspace.revert:revert", "Revert keys to an earlier time or revision.", _BROWSE),
    "export": LazyCommand("keyspace.transfer:export", "Export keys to a JSON or YAML file.", _BROWSE),
    "import": LazyCommand(
        "keyspace.transfer:import_", "Import keys from a JSON, YAML, TOML, INI or .env file.", _BROWSE
    ),
    "member": LazyCommand("membership.commands:member", "Add, remove and update members.", _CLUSTER),
    "endpoint": LazyCommand(
        "admin.endpoints:endpoint", "Show the health, status or data hash of each server.", _CLUSTER
    ),
    "alarm": LazyCommand("admin.maintenance:alarm", "List and disarm alarms.", _CLUSTER),
    "defrag": LazyCommand("admin.maintenance:defrag", "Release unused disk space.", _CLUSTER),
    "move-leader": LazyCommand("admin.maintenance:move_leader", "Transfer leadership to another member.", _CLUSTER),
    "downgrade": LazyCommand("admin.maintenance:downgrade", "Prepare the cluster for a downgrade.", _CLUSTER),
    "make-mirror": LazyCommand("keyspace.mirror:make_mirror", "Mirror keys to another cluster.", _CLUSTER),
    "doctor": LazyCommand("diagnosis.doctor:doctor", "Check the cluster for problems and suggest fixes.", _DIAGNOSTICS),
    "top": LazyCommand(
        "diagnosis.top:top", "Show the most frequently changed keys, or the busiest users.", _DIAGNOSTICS
    ),
    "bench": LazyCommand("diagnosis.bench:bench", "Measure throughput and latency.", _DIAGNOSTICS),
    "check": LazyCommand(
        "diagnosis.bench:check", "Run a write load and report whether the cluster keeps up.", _DIAGNOSTICS
    ),
    "auth": LazyCommand("admin.users:auth", "Enable or disable authentication.", _USERS),
    "user": LazyCommand("admin.users:user", "Manage users and their roles.", _USERS),
    "role": LazyCommand("admin.users:role", "Manage roles and their permissions.", _USERS),
    "quota": LazyCommand("quotas.commands:quota", "Limit the size of prefixes and the requests of users.", _USERS),
    "whoami": LazyCommand("admin.whoami:whoami", "Show your user, roles, certificate and server.", _USERS),
    "lock": LazyCommand("kv.coordination:lock", "Acquire a lock, optionally while running a command.", _COORDINATION),
    "elect": LazyCommand("kv.coordination:elect", "Campaign in an election, or observe it.", _COORDINATION),
    "service": LazyCommand(
        "services.commands:service", "Register services, and discover them over DNS or HTTP.", _SERVICES
    ),
    "render": LazyCommand(
        "services.render:render_command", "Render a template to a file, and keep it up to date.", _SERVICES
    ),
    "run": LazyCommand("services.run:run", "Run a program with keys as its environment variables.", _SERVICES),
    "snapshot": LazyCommand("admin.snapshot:snapshot", "Save, list, inspect and restore snapshots.", _BACKUP),
    "hashkv": LazyCommand(
        "admin.snapshot:hashkv", "Print the hash of the keys and their history in a snapshot.", _BACKUP
    ),
    "storage": LazyCommand(
        "admin.storage:storage", "Copy and check databases, and import the data of etcd or kine.", _BACKUP
    ),
    "v2": LazyCommand("v2.commands:v2", "Copy keys between the legacy v2 API and v3.", _BACKUP),
    "migrate": LazyCommand("admin.snapshot:migrate", "Does nothing; kept for scripts written for etcdutl.", _BACKUP),
    "setup": LazyCommand(
        "admin.setup:setup",
        "Install a production member on this machine, as a systemd service.",
        _SETUP,
        may_be_abbreviated=False,  # `se` has always meant `service`, and `set` is a mistake for `put`.
    ),
    "login": LazyCommand("connections.login:login", "Save a connection and make it the default.", _SETUP),
    "profile": LazyCommand("connections.login:profile", "List, select, change and remove saved connections.", _SETUP),
    "certs": LazyCommand("admin.certs:certs", "List, renew and revoke certificates, or create them manually.", _SETUP),
    "cluster": LazyCommand("local:cluster", "Run a three-member test cluster on this machine.", _SETUP),
    "completion": LazyCommand("completion:completion", "Print a shell completion script.", _SETUP),
    "help": LazyCommand("local:show_help", "Show the help of a command, or a page of the manual.", _SETUP),
    "manual": LazyCommand("local:manual", "Write man pages for all commands.", _SETUP),
    "options": LazyCommand("local:options", "List the global options.", _SETUP),
    "version": LazyCommand("local:version", "Show the client and API versions.", _SETUP),
}

# The command to suggest for each command of Redis, Consul, etcdctl's v2 API and the shell.
_FOREIGN_WORDS: Final = {
    "put": ("set", "mset", "hset", "mk", "update", "create", "add", "write"),
    "put --ttl": ("setex", "expire"),
    "get": ("mget", "hget", "read", "cat", "show", "exists"),
    "del": ("delete", "rm", "remove", "unlink"),
    "del --prefix": ("rmdir", "flushdb", "flushall"),
    "ls": ("list", "keys", "scan", "dir"),
    "watch": ("subscribe", "psubscribe", "monitor", "exec-watch"),
    "txn": ("multi", "setnx", "cas"),
    "lease timetolive": ("ttl",),
    "revert": ("undo", "rollback"),
    "export": ("dump",),
    "import": ("load",),
    "snapshot save": ("backup", "save", "bgsave"),
    "snapshot restore": ("restore",),
    "quota set": ("setquota", "limit"),
    "quota list": ("listquota", "quotas", "limits"),
    "quota remove": ("delquota",),
    "member list": ("members",),
    "endpoint health": ("ping", "health", "cluster-health"),
    "endpoint status": ("info", "status"),
}


def _print_version(ctx: click.Context, param: click.Parameter, value: bool) -> None:
    if value:
        click.echo(f"twistedkvctl, version {twistedkv.__version__}")
        ctx.exit()


_VERSION_OPTION: Final = click.Option(  # click.version_option would import many modules.
    ["--version"],
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_print_version,
    help="Show the version and exit.",
)


def _resume_collecting() -> None:
    """Enable the garbage collector, which :func:`run` has disabled while the command's modules were imported.

    Those modules live as long as the process. Once they are frozen, no collection scans them, not even that at exit.
    """
    if not gc.isenabled():
        gc.freeze()
        gc.enable()


main = LazyGroup(
    name="twistedkvctl",
    callback=_resume_collecting,  # Click calls this between importing a command and running it.
    entries=COMMANDS,
    synonyms={word: command for command, words in _FOREIGN_WORDS.items() for word in words},
    params=[*GLOBAL_OPTIONS, _VERSION_OPTION],
    context_settings={"help_option_names": ["-h", "--help"]},
    help="Command-line client for twistedkv and other servers with etcd's API.",
    epilog="`tkv COMMAND --help` explains a command, `tkv options` explains the options above, and "
    "`tkv help` lists the pages of the manual. If you are new here, run `tkv help tutorial`.",
)


def run(arguments: Sequence[str] | None = None) -> None:
    """Run a command and exit with its status. An error is one line on standard error; a second line may be a hint."""
    gc.disable()
    if arguments is None:
        _use_locale()
    _open_streams()
    called = os.path.basename(sys.argv[0])
    # The default also applies to `python -m twistedkv.cli`.
    name = called if called in PROGRAM_NAMES else PROGRAM_NAMES[0]
    settings = GlobalSettings()
    try:
        status = _invoke(name, sys.argv[1:] if arguments is None else arguments, settings)
        sys.stdout.flush()
    except KeyboardInterrupt:
        _end_by(signal.SIGINT)
    except SignalError as error:
        _end_by(error.number)
    except BrokenPipeError:  # The reader of our output has exited.
        _end_by(getattr(signal, "SIGPIPE", signal.SIGTERM))  # Windows lacks SIGPIPE.
    except (CommandError, KVError, click.ClickException, OSError, UnicodeEncodeError) as error:
        # A command that succeeds starts faster without this import.
        from twistedkv.config.redaction import without_secrets

        if settings.debug:
            import traceback  # seldom needed

            sys.stderr.write(without_secrets(traceback.format_exc()))
        text, status = _text_and_status(error)
        with suppress(OSError):
            click.echo(f"Error: {without_secrets(text)}", err=True)
            action = error.action if isinstance(error, PermissionDeniedError) else ""
            if advice := (isinstance(error, CommandError) and error.hint) or hint(text, settings, action):
                click.echo(f"Hint: {without_secrets(advice)}", err=True)
    except click.Abort as error:
        if isinstance(error.__context__, KeyboardInterrupt):  # Click turns a KeyboardInterrupt at a prompt into Abort.
            _end_by(signal.SIGINT)
        status = ExitStatus.INTERRUPTED
    except (ModuleNotFoundError, AttributeError) as error:
        # The name of the module that is missing or incomplete.
        lacking = getattr(getattr(error, "obj", None), "__name__", error.name)
        if sys.platform != "win32" or lacking not in _OF_SYSTEM:
            raise
        click.echo(f"Error: this command does not work on Windows ({error}); run it in WSL, or on Linux", err=True)
        status = ExitStatus.ERROR
    finally:
        _resume_collecting()  # The collector is still disabled if no command has run, as with --help.
    sys.exit(int(status))


def _invoke(name: str, arguments: Sequence[str], settings: GlobalSettings) -> int:
    """Run a command and return its status. Unlike click's ``main``, this lets a BrokenPipeError through."""
    if shell := os.environ.get(COMPLETE_VARIABLE):
        from twistedkv.cli.completion import print_candidates  # seldom needed

        return print_candidates(main, shell)
    try:
        with main.make_context(name, list(arguments), obj=settings) as context:
            return main.invoke(context) or ExitStatus.OK
    except click.exceptions.Exit as ended:
        return ended.exit_code


def _text_and_status(
    error: CommandError | KVError | click.ClickException | OSError | UnicodeEncodeError,
) -> tuple[str, int]:
    match error:
        case CommandError():
            return str(error), error.status
        case AuthFailedError():
            return error.text, ExitStatus.BAD_CONNECTION
        case KVError():
            return error.text, ExitStatus.ERROR
        case click.ClickException():
            return error.format_message(), ExitStatus.ERROR
        case UnicodeEncodeError():  # The text is not shown, because it may be a password.
            problem = f"some text cannot be encoded as {error.encoding}"
            return f"{problem}; check that the locale has the terminal's encoding", ExitStatus.BAD_ARGUMENTS
        case _:
            return file_error(error), ExitStatus.IO


def _use_locale() -> None:
    """Restart Python without its UTF-8 mode, the default since 3.15, if the locale has another encoding."""
    is_default = sys.flags.utf8_mode and "utf8" not in sys._xoptions and os.name == "posix"
    if is_default and locale.getencoding() not in ("UTF-8", "ANSI_X3.4-1968", "US-ASCII", "ASCII"):
        os.execv(sys.executable, [sys.executable, "-X", "utf8=0", *sys.orig_argv[1:]])


def _open_streams() -> None:
    """Open standard streams that are closed (``>&-``). Otherwise a connection or file would get their descriptors.

    Go does the same.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, mode))  # noqa: SIM115 - until the process ends


def _end_by(number: int) -> NoReturn:
    """End by a signal, so that the calling shell or script knows the reason."""
    signal.signal(number, signal.SIG_DFL)
    os.kill(os.getpid(), number)
    sys.exit(128 + number)  # This is reached only if the signal is blocked.
