"""The console's streaming actions that plan a revert, import, copy, deletion, edit or undo.

Each yields its progress while it reads. With ``isPreview``, it ends with the plan and changes nothing. Otherwise it
applies the plan at once, and yields the states of the job.
"""

from collections.abc import AsyncGenerator, Mapping
from dataclasses import replace
from typing import Any

from twistedkv.console.actions.folders import is_shown
from twistedkv.console.actions.plans.importing import plan_upload
from twistedkv.console.actions.plans.planning import PlanRequest, SourceRevision
from twistedkv.console.actions.textmatch import words_of
from twistedkv.console.encoding import bytes_list_of, bytes_of, number_of, objects_of, parameter_of
from twistedkv.console.jobs.job import JobKind, JobSubject
from twistedkv.console.sessions import ConsoleSession
from twistedkv.errors import Code, RPCError
from twistedkv.keyspace.plans import kinds
from twistedkv.keyspace.plans.kinds import EVERYTHING, ONLY_THE_KEY, KeySelection, ValueEdit
from twistedkv.keyspace.records import ImportSource

Lines = AsyncGenerator[object]


def restore_keys(session: ConsoleSession, parameters: Mapping[str, Any]) -> Lines:
    """Revert the keys below ``prefix`` to ``otherRevision``, or copy those below another ``otherPrefix`` over them."""
    request = PlanRequest(session, parameters)
    prefix, other = bytes_of(parameters, "prefix"), bytes_of(parameters, "otherPrefix")
    revision, selection = number_of(parameters, "otherRevision"), _selection_of(parameters)
    if other == prefix:
        source_revision = _source_revision_of(revision, prefix, selection)
        return request.lines(
            JobSubject(JobKind.REVERT),
            lambda planner: kinds.plan_revert(planner, prefix, revision, selection),
            source_revision,
        )
    if revision:
        raise RPCError(Code.INVALID_ARGUMENT, "keys can be copied from another folder only as they are now")
    return request.lines(
        JobSubject(JobKind.COPY), lambda planner: kinds.plan_copy_over(planner, other, prefix, selection)
    )


def bring_back(session: ConsoleSession, parameters: Mapping[str, Any]) -> Lines:
    """Create the keys below ``prefix`` that existed at ``revision``, and are missing now.

    Without ``names``, the ``lastRevision`` of a deletion leaves out the keys that were deleted after it. With
    ``replaces``, those that were created again get their former values.
    """
    request = PlanRequest(session, parameters)
    prefix, revision = bytes_of(parameters, "prefix"), number_of(parameters, "revision")
    selection = _selection_of(parameters)
    subject, source_revision = JobSubject(JobKind.BRING_BACK), _source_revision_of(revision, prefix, selection)
    gone_at = number_of(parameters, "lastRevision", 0) if selection.names is None else 0
    replaces = parameter_of(parameters, "replaces", bool, default=False)
    return request.lines(
        subject,
        lambda planner: kinds.plan_bring_back(planner, prefix, revision, selection, gone_at=gone_at, replaces=replaces),
        source_revision,
    )


def import_file(session: ConsoleSession, parameters: Mapping[str, Any]) -> Lines:
    """Import the ``content`` of the file ``name``. The other parameters are the options of ``tkv import``."""
    request, content = PlanRequest(session, parameters), bytes_of(parameters, "content")
    source = ImportSource(
        name=parameter_of(parameters, "name", str),
        old=bytes_of(parameters, "from"),
        new=bytes_of(parameters, "to"),
        nested=parameter_of(parameters, "nested", str, "") or None,
        format=parameter_of(parameters, "format", str, "") or None,
        encoding=parameter_of(parameters, "encoding", str, "") or "UTF-8",
    )
    return request.lines(
        JobSubject(JobKind.IMPORT), lambda planner: plan_upload(planner, session, source, content, request)
    )


def copy_keys(session: ConsoleSession, parameters: Mapping[str, Any]) -> Lines:
    """Copy the key ``from`` to ``to``, or with ``isLevel`` all keys with that prefix. ``moves`` renames them.

    With a ``revision``, the keys are copied as they were then.
    """
    request = PlanRequest(session, parameters)
    source, target = bytes_of(parameters, "from"), bytes_of(parameters, "to")
    selection = EVERYTHING if parameter_of(parameters, "isLevel", bool, default=False) else ONLY_THE_KEY
    moves = parameter_of(parameters, "moves", bool, default=False)
    if not target:
        raise RPCError(Code.INVALID_ARGUMENT, "the new name is empty")
    subject = JobSubject(JobKind.RENAME if moves else JobKind.COPY, source=source, target=target)
    revision = number_of(parameters, "revision", 0)
    return request.lines(
        subject,
        lambda planner: kinds.plan_copy(planner, source, target, selection, moves=moves, revision=revision),
        SourceRevision(revision, source) if revision else None,
    )


def delete_level(session: ConsoleSession, parameters: Mapping[str, Any]) -> Lines:
    """Delete all keys with ``prefix``."""
    request = PlanRequest(session, parameters)
    prefix = bytes_of(parameters, "prefix")
    return request.lines(JobSubject(JobKind.DELETE), lambda planner: kinds.plan_delete(planner, prefix))


def save_edits(session: ConsoleSession, parameters: Mapping[str, Any]) -> Lines:
    """Save ``edits``. Each has a ``name``, a ``value`` or null to delete the key, and maybe ``seen`` and ``lease``."""
    request = PlanRequest(session, parameters)
    edits = {bytes_of(edit, "name"): _edit_of(edit) for edit in objects_of(parameters, "edits")}
    if b"" in edits:
        raise RPCError(Code.INVALID_ARGUMENT, "the name of a key is empty")
    kind = JobKind.DELETE if all(edit.value is None for edit in edits.values()) else JobKind.SAVE
    return request.lines(JobSubject(kind), lambda planner: kinds.plan_edits(planner, edits))


def undo_job(session: ConsoleSession, parameters: Mapping[str, Any]) -> Lines:
    """Undo the changes that a ``job`` has made. The undo of an undo is a redo."""
    request = PlanRequest(session, parameters)
    job = session.jobs.find(parameter_of(parameters, "job", str))
    receipt = session.jobs.receipt_of(job)
    subject = replace(job.subject, undone=job.subject.undone + 1, undoes=job.id)
    source_revision = SourceRevision(receipt.revision, next(iter(receipt.written), job.place))
    return request.lines(subject, lambda planner: kinds.plan_undo(planner, receipt), source_revision)


def _selection_of(parameters: Mapping[str, Any]) -> KeySelection:
    """The keys with ``names``, without the prefix, or else those that the table shows for ``filter``."""
    if "names" in parameters:
        return KeySelection(names=bytes_list_of(parameters, "names"))
    words = words_of(bytes_of(parameters, "filter", ""))
    return KeySelection(accepts=lambda difference: is_shown(words, difference)) if words else EVERYTHING


def _source_revision_of(revision: int, prefix: bytes, selection: KeySelection) -> SourceRevision:
    return SourceRevision(revision, prefix + selection.names[0] if selection.names else prefix)


def _edit_of(fields: Mapping[str, Any]) -> ValueEdit:
    is_deletion = fields.get("value", "") is None  # A value that is merely missing must not delete the key.
    return ValueEdit(
        value=None if is_deletion else bytes_of(fields, "value"),
        seen=number_of(fields, "seen") if "seen" in fields else None,
        lease=number_of(fields, "lease") if fields.get("lease") else 0,
    )
