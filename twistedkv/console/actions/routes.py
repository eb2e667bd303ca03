"""The table of the actions and streams that the console's page can request besides etcd's own API.

An *action* returns one value, and a *stream* yields values for as long as the page reads them. Both get the session and
the parameters that the page has sent, and use what :mod:`orjson` can write; keys and values are base64, as in etcd's
JSON API.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from typing import Any, Final

import twistedkv
from twistedkv.console.actions import (
    changes,
    cluster,
    coordination,
    exporting,
    folders,
    history,
    latest,
    levels,
    quotas,
    search,
    services,
    users,
    v2,
)
from twistedkv.console.actions.plans import jobs, requests
from twistedkv.console.sessions import ConsoleSession


async def describe_session(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """What the page has to know about its session."""
    return {
        "name": session.name,
        "user": session.user,
        "hasPassword": session.has_password,
        "isReadOnly": session.is_read_only,
        "servers": [str(endpoint) for endpoint in session.channel.endpoints],
        "version": twistedkv.__version__,  # A page from another version has to be reloaded.
    }


Parameters = Mapping[str, Any]
Action = Callable[[ConsoleSession, Parameters], Awaitable[object]]
Stream = Callable[[ConsoleSession, Parameters], AsyncGenerator[object]]


ACTIONS: Final[Mapping[str, Action]] = {
    "access": users.check_access,
    "add-member": cluster.add_member,
    "add-user": users.add_user,
    "check-cluster": cluster.check_cluster,
    "compare-members": cluster.compare_members,
    "disable-instance": services.disable_instance,
    "enable-instance": services.enable_instance,
    "folder-history": history.read_folder_history,
    "has-v2-keys": v2.has_v2_keys,
    "health": cluster.read_health,
    "holding": coordination.find_start,
    "latest": latest.read_latest,
    "leases": coordination.read_leases,
    "leases-left": coordination.read_times_left,
    "level": levels.open_level,
    "made-changes": jobs.list_jobs,
    "marks": latest.read_marks,
    "matching-keys": search.find_matching_keys,
    "move-leader": cluster.move_leader,
    "verify-backup": cluster.verify_backup,
    "past-changes": changes.read_past_changes,
    "promote-member": cluster.promote_member,
    "queues": coordination.read_queues,
    "quotas": quotas.list_quotas,
    "remove-member": cluster.remove_member,
    "revision-at": folders.find_revision,
    "rights": cluster.describe_rights,
    "service-changes": services.read_service_changes,
    "services": services.read_services,
    "session": describe_session,
    "set-quota": quotas.change_quota,
    "stop": jobs.stop_job,
    "timeline": folders.read_timeline,
    "times": history.read_times,
    "users": users.list_users,
    "v2": v2.call_v2,
    "v2-warning": v2.warn_of_v2,
    "value-at": history.read_value,
}
STREAMS: Final[Mapping[str, Stream]] = {
    "apply": jobs.apply_plan,
    "bring-back": requests.bring_back,
    "changes": changes.watch_changes,
    "cluster": cluster.follow_cluster,
    "copy": requests.copy_keys,
    "defragment": cluster.defragment,
    "delete-level": requests.delete_level,
    "deleted": latest.find_deletions,
    "earlier-changes": latest.find_earlier_changes,
    "earlier-service-changes": services.find_earlier_service_changes,
    "edit": requests.save_edits,
    "export": exporting.export_file,
    "history": history.read_history,
    "import": requests.import_file,
    "job": jobs.follow_job,
    "restore": requests.restore_keys,
    "search": search.search_keys,
    "sizes": levels.measure_levels,
    "snapshot": cluster.save_snapshot,
    "table": folders.read_table,
    "undo": requests.undo_job,
}
