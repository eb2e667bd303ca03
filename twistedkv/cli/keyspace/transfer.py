"""``export`` and ``import``: copy keys to a file and back."""

import shlex
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import nullcontext
from dataclasses import fields, replace
from itertools import islice
from typing import Any, BinaryIO, Final

import click

from twistedkv.cli.arguments import message_option, partial_name_option, revision_option
from twistedkv.cli.command import Command, current_settings
from twistedkv.cli.encoding import key_bytes, key_text, readable
from twistedkv.cli.failures import CommandError, ExitStatus, file_error
from twistedkv.cli.files import STREAM, open_output, seekable_input
from twistedkv.cli.keyspace.diff import failing_like_diff, show_secrets_option
from twistedkv.cli.keyspace.importreview import ImportReview
from twistedkv.cli.keyspace.preview import omitted_names
from twistedkv.cli.keyspace.review import (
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
from twistedkv.cli.services.options import NonNegativeDuration
from twistedkv.cli.session import run_connected
from twistedkv.cli.terminal import progress, prompting
from twistedkv.client.transport.channel import Channel
from twistedkv.files.decoding import is_text_encoding
from twistedkv.keyspace.consulkeys import ATTRIBUTES
from twistedkv.keyspace.exporting import ExportFormat, export_keys, json_format, yaml_format
from twistedkv.keyspace.formats import FORMATS, format_of
from twistedkv.keyspace.layers import FileEntry, merge_layers
from twistedkv.keyspace.parsing import RecordError
from twistedkv.keyspace.plans.kinds import ImportScope, plan_import
from twistedkv.keyspace.plans.plan import MAX_NAMED, Plan
from twistedkv.keyspace.prefixes import PrefixOverlap, may_lack_slash
from twistedkv.keyspace.records import ImportSource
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
        if (named := format_of(output)) not in (None, "json", "yaml"):
            advice = "use a file name that ends with .json or .yaml, or add --json or --yaml"
            raise CommandError(f"export writes JSON or YAML, not .{named} files", ExitStatus.BAD_ARGUMENTS, hint=advice)
        as_yaml = named == "yaml"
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


def _entries(source: ImportSource, needs_content: bool) -> Iterator[FileEntry]:
    """The keys of one file. An error names the file."""
    try:
        with seekable_input(source.name) as path, open(path, "rb") as file:
            if needs_content and not file.peek(1):  # The command that should have written it has probably failed.
                raise RecordError("it is empty; with --prune, a layer without keys must contain {} or a comment")
            yield from source.entries(file, lambda text: click.echo(f"Warning: {text}.", err=True))
    except RecordError as error:
        raise _invalid([source.name], error) from None
    except FileNotFoundError:
        raise CommandError(f"{source.name}: no such file", ExitStatus.IO) from None
    except OSError as error:
        raise CommandError(file_error(error), ExitStatus.IO) from None


def _invalid(files: Sequence[str], error: RecordError) -> CommandError:
    names = ", ".join("standard input" if file == STREAM else file for file in files)
    return CommandError(f"cannot import {names}: {error}", ExitStatus.INVALID_INPUT)


async def _batches(
    source: ImportSource, files: Sequence[str], prunes: bool, is_partial: bool
) -> AsyncIterator[Sequence[KeyValue]]:
    """The keys to import. A single file is read in pieces, so it can have any size."""
    overlap = PrefixOverlap(source.old)
    needs_check = not is_partial and (may_lack_slash(source.old) or may_lack_slash(source.new))
    layers = [_entries(replace(source, name=file), prunes and len(files) > 1) for file in files]
    with prompting():  # Reading may block.
        records = source.renamed(merge_layers(layers) if len(layers) > 1 else layers[0])
    while True:
        with prompting():
            batch = list(islice(records, _BATCH_KEYS))
        if not batch:
            break
        for pair in batch if needs_check else ():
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
        super().__init__(verb="import", skips_to_stderr=current_settings().write_out == "json")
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
        options = [f"--from={key_text(old + folder.removeprefix(new))}"]
        options += [f"--to={key_text(folder)}"] if old != new else []
        if not "".join(options).isprintable():
            return "The import deletes nothing."
        return f"To delete such keys, import only that folder, with {shlex.join(options)} --prune."


@click.command("import", cls=Command)
@click.argument("files", metavar="[FILE]...", type=ANY_PATH, nargs=-1)
@click.option("-y", "--yes", is_flag=True, help="Import without a preview or confirmation.")
@dry_run_option
@click.option("--exit-code", is_flag=True, help="With --dry-run, exit with 1 if there are differences, 2 on failure.")
@click.option(
    "--if-unchanged-since",
    type=click.IntRange(min=1),
    metavar="REVISION",
    help="Change nothing if a key to write or delete has changed since this revision.",
)
@click.option("--check", metavar="COMMAND", help="Shell command that must accept the resulting keys, given as JSON.")
@click.option(
    "--check-timeout", "check_timeout_s", type=NonNegativeDuration(), default="30s", help="Its timeout. [default: 30s]"
)
@click.option("--from", "old", default="", metavar="PREFIX", help="Import only keys that start with this prefix.")
@click.option("--to", "new", metavar="PREFIX", help="Replace the prefix of --from with this prefix, or add it.")
@partial_name_option
@click.option("--prune", is_flag=True, help="Delete the keys below --to or --from that are not in the file.")
@click.option("--exclude", multiple=True, metavar="PATTERN", help="Never prune these keys, such as 'secrets/*'.")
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
@click.option("--format", "file_format", type=click.Choice(FORMATS), help="Format of the file. [default: by its name]")
@click.option("--encoding", metavar="NAME", default="UTF-8", show_default=True, help="Encoding, such as gbk or cp1252.")
@message_option
@live_leases_option
@show_all_option
@show_secrets_option
def import_(files: Sequence[str], **options: Any) -> ExitStatus:
    """Import keys from a JSON, YAML, TOML, INI or .env file.

    Reads the output of `tkv export`, `etcdctl get -w json` and `consul kv export`, or settings with names and
    values. Shows what would change, and asks before importing. If the file is invalid, nothing is imported. The import
    stops if someone changes one of its keys in the meantime. To resume it, repeat the command.

    Existing keys that are not in the file, such as an item that was removed from a list, are kept unless you add
    --prune. A warning lists such keys in the folders of the file. Keys with a lease are ignored.
    --prune rejects a file that contains none of the existing keys below the prefix.

    Several files are layers: mappings merge, and a later list or value replaces an earlier one as a whole. --exclude
    can be repeated. Its patterns, and the JSON object on the standard input of --check, name keys without the prefix.

    Keys that had a lease in the export, and existing keys with a live lease, are skipped. The exit status is then 1,
    unless you pass --without-leases.

    \b
    The format comes from the file's name or from --format:
      json         .json; one key for each name; nested objects need --nested
      yaml, toml   .yaml, .yml, .toml; keys such as db/host and hosts/0
      ini          .ini, .cfg; keys such as section/name; quotes and comments
                   are removed, as by PHP
      cnf          .cnf, my.ini; the same, as by MySQL
      python-ini   the same, but quotes and comments are part of the value
      properties   .properties; Java's escape sequences are decoded
      env          .env, .env.production; $NAME is not expanded

    Any other file, and standard input, must be JSON or an export. Values are stored as written, so 1.10, 010 and no
    stay as they are. A repeated name is an error, except in properties and env, where the last value counts.

    \b
    Examples:
      tkv import config.yaml
      tkv import config.yaml --from=/config/ --to=/test/config/
      tkv import .env --to=/shop/ --prune
      tkv import base.yaml prod.yaml --to=prod/ --prune --dry-run
      tkv import supervisord.conf --format=python-ini --to=/supervisor/
      tkv --profile=old export | tkv --profile=new import --yes
    """
    with failing_like_diff() if options["exit_code"] else nullcontext():
        return _import(files or [STREAM], **options)


def _import(
    files: Sequence[str], old: str, new: str | None, prune: bool, exclude: Sequence[str], encoding: str, **options: Any
) -> ExitStatus:
    if options["exit_code"] and not options["dry_run"]:
        raise CommandError("--exit-code requires --dry-run", ExitStatus.BAD_ARGUMENTS)
    if options["check"] == "" or "" in exclude:  # An empty value probably comes from an unset variable.
        raise CommandError("--check and --exclude must not be empty", ExitStatus.BAD_ARGUMENTS)
    if not is_text_encoding(encoding):
        hint = "use a name such as gbk, big5, shift_jis, euc-kr, windows-1251 or latin-1"
        raise CommandError(f"--encoding: {encoding!r} is not a text encoding", ExitStatus.BAD_ARGUMENTS, hint)
    prefixes = key_bytes(old), key_bytes(old if new is None else new)
    source = ImportSource("", *prefixes, options.pop("nested"), options.pop("file_format"), encoding)
    is_folder = source.new.endswith((b"/", b":")) and source.new.strip(b"/")  # An unset variable leaves only "/".
    scope = ImportScope(source.new if is_folder else b"", prune, list(map(key_bytes, exclude)))
    if prune and not scope.prefix:
        hint = "name it with its final slash, as in --to=shop/, or as in --from=shop/ if the file's keys begin with it"
        raise CommandError("--prune needs the folder whose other keys it may delete", ExitStatus.BAD_ARGUMENTS, hint)
    if scope.prefix and any(pattern.startswith((scope.prefix, b"/", b"./")) for pattern in scope.excluded):
        # Such a pattern would protect nothing.
        text = f"--exclude takes names without the prefix {readable(scope.prefix)} or a leading slash"
        raise CommandError(text, ExitStatus.BAD_ARGUMENTS)
    given = {each.name: options.pop(each.name) for each in fields(ReviewFlags) if each.name in options}
    flags, messages = ReviewFlags(can_ask=STREAM not in files, **given), _ImportMessages(source, scope.prefix)

    async def work(channel: Channel) -> ExitStatus:
        review = ImportReview(messages, flags, channel=channel, prefix=source.new, **options)
        batches = review.reading(_batches(source, files, prune, flags.partial_name))
        return await review.run(channel, lambda planner: plan_import(planner, batches, scope))

    try:
        return run_connected(work)
    except RecordError as error:
        raise _invalid(files, error) from None
