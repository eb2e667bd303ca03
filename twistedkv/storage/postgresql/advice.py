"""What the operator can do about the errors of a PostgreSQL server."""

import re

from sqlalchemy.dialects.postgresql import dialect

from twistedkv.storage.postgresql.url import ENCODING

# What to do about an error, by a part of its message, because libpq has no codes for failed connections, and one code
# stands for all missing rights. The first match counts. {name} is the group in the pattern.
ADVICE_BY_TEXT = (
    (
        "password authentication failed|no password supplied",
        f"check user and password in --storage; {ENCODING}",
    ),
    ("(?:Peer|Ident) authentication failed", "run the member as the system user {user}, or change pg_hba.conf"),
    ('role "(.*?)" does not exist', "create it: CREATE ROLE {name} LOGIN PASSWORD '…'"),
    ('role "(.*?)" is not permitted to log in', "allow it: ALTER ROLE {name} LOGIN"),
    ('database "(.*?)" does not exist', "name another one in --storage, or run CREATE DATABASE {name} OWNER {user}"),
    ('permission denied for database "(.*?)"', "as its owner, run GRANT CONNECT ON DATABASE {name} TO {user}"),
    ("pg_hba.conf", "allow this connection in the server's pg_hba.conf"),
    ("too many (?:conn|clients)|connection slots", "end other sessions, or raise the server's limit"),
    (
        "root certificate file|certificate verify failed|signature failure",
        "set sslrootcert in --storage to the file of the server's CA",
    ),
    ("does not match host name", "use a name from the server's certificate as the host in --storage"),
    (
        "server does not support SSL",
        "turn on ssl on the server; on a trusted network, set sslmode=disable in --storage",
    ),
    ("invalid connection option", "remove it from --storage; write a setting of the server as options=-cNAME%3DVALUE"),
    ("definition of service|service file", "check service in --storage, and ~/.pg_service.conf or PGSERVICEFILE"),
    ("the database system is", "start the member again when the server is ready"),
    (
        "session is read-only|in hot standby mode",
        "name the primary server in --storage, or all servers: postgresql://user@host1:5432,host2:5432/database",
    ),
    (
        "^(?:connection|failed to resolve) .*(?:refused|timeout|timed out|No such file|No route|unreachable|Errno)",
        "check host and port in --storage, and that the server is running",
    ),
    (
        "^permission denied for schema (.*)",
        "as its owner, run in this database: GRANT CREATE, USAGE ON SCHEMA {name} TO {user}",
    ),
    (
        "^must be owner of |^permission denied for (?:table|relation) ",
        "as their owner, run for each table of the member: ALTER TABLE … OWNER TO {user}",
    ),
)
CORRUPT = "its disk may be faulty; restore a backup, or replace this member of the cluster"
ADVICE = {  # The keys are SQLSTATE codes.
    "25006": "name the primary server in --storage, and check its default_transaction_read_only",
    # Without USAGE on a schema, the server does not even find the schema.
    "3F000": "create the schema that search_path names, or run GRANT CREATE, USAGE ON SCHEMA … TO {user}",
    "53100": "make room on the disk of the database server",
    "XX001": CORRUPT,
    "XX002": CORRUPT,
}


def with_advice(cause: BaseException, user: str) -> tuple[str, str]:
    """An error of the driver in one line, and what to do about it; the advice is empty if that is not known."""
    reason = " ".join(str(cause).partition("\n")[0].split())  # Further lines repeat it, or are for developers.
    advice = ADVICE.get(getattr(cause, "sqlstate", None) or "", "")
    name = ""
    for pattern, text in ADVICE_BY_TEXT:
        found = re.search(pattern, reason)
        if found:
            advice = text
            name = found[found.lastindex or 0]
            break
    quote = dialect().identifier_preparer.quote
    return reason, advice.format(user=quote(user), name=quote(name or "…"))
