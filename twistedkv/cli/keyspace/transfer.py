"""``export`` and ``import``: copy keys to a file and back."""

import io
import shlex
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import ExitStack
from itertools import islice
from pathlib import Path
from typing import Any, BinaryIO, Final, cast

import click

from twistedkv.cli.arguments import partial_name_option, revision_option
from twistedkv.cli.command import Command
from twistedkv.cli.encoding import key_bytes, readable, typed_text
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.files import STREAM, open_output, seekable_input
from twistedkv.cli.keyspace.diff import show_secrets_option
from twistedkv.cli.keyspace.preview import omitted_names
from twistedkv.cli.keyspace.review import (
    PlanReview,
    ReviewFlags,
    ReviewMessages,
    dry_run_option,
    live_leases_option,
    show_all_option,
)
from twistedkv.cli.keyspace.revisions import parse_past_time, resolve_point
from twistedkv.cli.keyspace.scan import RangeScan
from twistedkv.cli.kv.prefixes import refuse_joined_names, refuse_partial_name, warn_of_overlap
from twistedkv.cli.options import ANY_PATH
from twistedkv.cli.session import run_connected
from twistedkv.cli.terminal import progress, prompting
from twistedkv.client.transport.channel import Channel
from twistedkv.keyspace.consulkeys import ATTRIBUTES
from twistedkv.keyspace.decoding import is_text_encoding
from twistedkv.keyspace.plans.kinds import ImportScope, plan_import
from twistedkv.keyspace.plans.plan import MAX_NAMED, Plan
from twistedkv.keyspace.prefixes import PrefixOverlap
from twistedkv.keyspace.records import ExportFormat, RecordError, json_format, yaml_format
from twistedkv.keyspace.syntax import CHUNK
from twistedkv.keyspace.transfer import ImportSource, export_keys
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.text.plurals import counted

_BATCH_KEYS: Final = 2000  # This many keys are read from a file at a time.


@click.command(cls=Command)
@click.argument("prefix", default="")
@click.option(
    "-o",
    "--output",
    metavar="FILE",
    type=ANY_PATH,
    default=STREAM,
    help="Output file; appears only when it is complete.",
)
@click.option("--yaml/--json", "as_yaml", default=None, help="Write YAML or JSON. [default: by the file's name]")
@revision_option
@click.option("--at", "time", metavar="TIME", help='Export the data as of this time, such as "1 hour ago".')
def export(prefix: str, output: str, as_yaml: bool | None, revision: int, time: str | None) -> None:
    """Export keys to a JSON or YAML file.

    Writes all keys that start with PREFIX, and their values, as of one revision. `tkv import` reads the file.

    \b
    Examples:
      tkv export /config/ -o config.yaml
      tkv export /config/ | jq '.[].key'
      tkv export | tkv --profile=test import --yes
    """
    if time is not None and revision:
        raise CommandError("`--rev` and `--at` cannot be set at the same time, choose one", ExitStatus.BAD_ARGUMENTS)
    if as_yaml is None:
        if output.lower().endswith(".env"):
            advice = "use a file name that ends with .json or .yaml, or add --json or --yaml"
            raise CommandError("export writes JSON or YAML, not .env files", ExitStatus.BAD_ARGUMENTS, hint=advice)
        as_yaml = output.lower().endswith((".yaml", ".yml"))
    export_format = yaml_format() if as_yaml else json_format()
    try:
        with open_output(output) as file:
            count, leased, at = run_connected(
                lambda channel: _write_all(channel, key_bytes(prefix), revision, time, export_format, file)
            )
    except BrokenPipeError:  # The reader of standard output has exited.
        raise
    except OSError as error:
        raise CommandError(f"cannot write {output}: {error.strerror}", ExitStatus.IO) from None
    if output != STREAM or sys.stderr.isatty():
        note = f", {leased:,} of them with a lease" if leased else ""
        click.echo(f"Exported {counted(count, 'key')} as of revision {at}{note}.", err=True)


async def _write_all(
    channel: Channel, prefix: bytes, revision: int, time: str | None, export_format: ExportFormat, file: BinaryIO
) -> tuple[int, int, int]:
    """Write the export. Returns the number of keys, how many of them have a lease, and the revision."""
    if time is not None:
        revision = await resolve_point(channel, parse_past_time(time, "; for a revision, use --rev"))
    scan = RangeScan(channel, prefix, revision)
    overlap = PrefixOverlap(prefix)
    count = leased = 0
    with progress("Exporting", "keys", file) as report:
        async for text, page in export_keys(scan, export_format):
            file.write(text.encode())
            count += len(page)
            leased += sum(1 for pair in page if pair.lease)
            overlap.add(pair.key for pair in page)
            report(count, scan.count)
    warn_of_overlap(overlap)
    return count, leased, scan.revision


async def _batches(source: ImportSource, path: Path, is_partial: bool) -> AsyncIterator[Sequence[KeyValue]]:
    """The keys to import. ``path`` is the file, or a copy of it."""
    overlap = PrefixOverlap(source.old)
    with open(path, "rb", buffering=CHUNK) as file:
        records = source.records(cast(io.BufferedReader, file), lambda text: click.echo(f"Warning: {text}.", err=True))
        while True:
            with prompting():  # Reading may block.
                batch = list(islice(records, _BATCH_KEYS))
            if not batch:
                break
            for pair in () if is_partial else batch:
                if not pair.key.startswith(ATTRIBUTES):
                    rest = pair.key.removeprefix(source.new)
                    refuse_joined_names(source.old, source.new, rest)
                    overlap.add([source.old + rest])
            yield batch
    if overlap.unintended is not None:
        refuse_partial_name(source.old, overlap.unintended)


class _ImportMessages(ReviewMessages):
    """The messages of ``import``. ``prefix`` is that of its :class:`ImportScope`."""

    def __init__(self, source: ImportSource, prefix: bytes) -> None:
        super().__init__(verb="import")
        self._source = source
        self._prefix = prefix

    def warnings(self, plan: Plan) -> Iterator[str]:
        yield from super().warnings(plan)
        for folder, kept in islice(plan.kept.items(), MAX_NAMED):
            advice = self._advice(plan, folder)
            yield f"Warning: the file lacks {counted(kept.count, 'key')} stored below {readable(folder)}. {advice}"
            yield from omitted_names(kept)
        if len(plan.kept) > MAX_NAMED:
            yield f"Warning: the same applies to another {len(plan.kept) - MAX_NAMED:,} folders."

    def _advice(self, plan: Plan, folder: bytes) -> str:
        old, new = self._source.old, self._source.new
        if folder not in plan.shared_folders or not folder.startswith(new):
            return "The import deletes nothing."
        if folder == self._prefix:
            return "To delete such keys, add --prune."
        options = [f"--from={typed_text(old + folder.removeprefix(new))}"]
        options += [f"--to={typed_text(folder)}"] if old != new else []
        if not "".join(options).isprintable():
            return "The import deletes nothing."
        return f"To delete such keys, import only that folder, with {shlex.join(options)} --prune."


@click.command("import", cls=Command)
@click.argument("file", type=ANY_PATH, default=STREAM)
@click.option("-y", "--yes", is_flag=True, help="Import without a preview or confirmation.")
@dry_run_option
@click.option("--from", "old", default="", metavar="PREFIX", help="Import only keys that start with this prefix.")
@click.option("--to", "new", metavar="PREFIX", help="Replace the prefix of --from with this prefix, or add it.")
@partial_name_option
@click.option("--prune", is_flag=True, help="Delete the keys below --to or --from that are not in the file.")
@click.option(
    "--with-leases/--without-leases",
    default=None,
    help="Import leased keys without their lease, or skip them.",
)
@click.option(
    "--nested",
    type=click.Choice(["keys", "values"]),
    help="Turn nested JSON into keys such as db/host, or store it as JSON values.",
)
@click.option("--encoding", metavar="NAME", help="Encoding of the file, such as gbk or windows-1252. [default: UTF-8]")
@live_leases_option
@show_all_option
@show_secrets_option
def import_(
    file: str, old: str, new: str | None, prune: bool, nested: str | None, encoding: str | None, **flags: Any
) -> ExitStatus:
    """Import keys from a JSON, YAML, TOML, INI or .env file.

    Reads the output of `tkv export`, `etcdctl get -w json` and `consul kv export`, or settings with names and
    values. Shows what would change, and asks before importing. If the file is invalid, nothing is imported. The import
    stops if someone changes one of its keys in the meantime. To resume it, repeat the command.

    Existing keys that are not in the file, such as an item that was removed from a list, are kept unless you add
    --prune. A warning lists such keys in the folders of the file. Keys with a lease are ignored.
    --prune rejects a file that contains none of the existing keys below the prefix.

    Keys that had a lease in the export, and existing keys with a live lease, are skipped. The exit status is then 1,
    unless you pass --without-leases.

    \b
    Settings become these keys:
      YAML, TOML   one for each value, such as db/host and hosts/0
      JSON         one for each name; nested objects need --nested
      INI          section/name; [DEFAULT] is an ordinary section, and quotes
                   and comments after a value are part of the value; an
                   indented line that is not a setting continues the value
      .properties  one for each name, with Java's escape sequences decoded;
                   the file may be in Latin-1
      .env         one for each variable; $NAME is not expanded

    Values are stored as written, so 1.10, 010 and no stay as they are. Escape sequences in double quotes are decoded.
    If a key occurs twice, the last value wins. The suffixes .toml, .ini and .properties select that syntax. Otherwise
    the content decides, and a file with sections is read as INI only if it is not valid TOML.

    \b
    Examples:
      tkv import config.yaml
      tkv import config.yaml --from=/config/ --to=/test/config/
      tkv import .env --to=/shop/ --prune
      tkv --profile=old export | tkv --profile=new import --yes
    """
    if encoding is not None and not is_text_encoding(encoding):
        hint = "use a name such as gbk, big5, shift_jis, euc-kr, windows-1251 or latin-1"
        raise CommandError(f"--encoding: {encoding!r} is not a text encoding", ExitStatus.BAD_ARGUMENTS, hint)
    source = ImportSource(file, key_bytes(old), key_bytes(old if new is None else new), nested, encoding)
    is_folder = source.new.endswith((b"/", b":")) and source.new.strip(b"/")  # An unset variable leaves only "/".
    scope = ImportScope(source.new if is_folder else b"", prune)
    if prune and not scope.prefix:
        hint = "name it with its final slash, as in --to=shop/, or as in --from=shop/ if the file's keys begin with it"
        raise CommandError("--prune needs the folder whose other keys it may delete", ExitStatus.BAD_ARGUMENTS, hint)
    review = PlanReview(_ImportMessages(source, scope.prefix), ReviewFlags(can_ask=file != STREAM, **flags))

    async def work(channel: Channel) -> ExitStatus:
        with ExitStack() as stack:
            with prompting():  # A pipe may be slow.
                path = stack.enter_context(seekable_input(file))
            batches = _batches(source, path, review.flags.partial_name)
            return await review.run(channel, lambda planner: plan_import(planner, batches, scope))

    try:
        return run_connected(work)
    except RecordError as error:
        name = "standard input" if file == STREAM else file
        raise CommandError(f"cannot import {name}: {error}", ExitStatus.INVALID_INPUT) from None
    except FileNotFoundError:
        raise CommandError(f"{file}: no such file", ExitStatus.IO) from None
