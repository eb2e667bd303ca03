"""Gives a new table the rights of an old one, because a member may have several logins, and other roles read it."""

from sqlalchemy import Connection
from sqlalchemy.exc import ProgrammingError

_RIGHTS = (
    "SELECT coalesce(quote_ident(rolname), 'PUBLIC'), privilege_type, grantee = relowner"
    " FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))"
    " LEFT JOIN pg_roles ON pg_roles.oid = grantee WHERE pg_class.oid = %s::regclass"
)
_SECURITY = "SELECT relowner::regrole::text, relrowsecurity FROM pg_class WHERE oid = %s::regclass"


def copy_rights(connection: Connection, source: str, target: str) -> None:
    """Replace the privileges of ``target``, which this login owns. The defaults may include more roles."""
    run = connection.exec_driver_sql
    owner, has_row_security = run(_SECURITY, (source,)).one()
    revocations = {
        f"REVOKE ALL ON {target} FROM {role}" for role, _, is_owner in run(_RIGHTS, (target,)) if not is_owner
    }
    grants = [f"GRANT {privilege} ON {target} TO {role}" for role, privilege, _ in run(_RIGHTS, (source,))]
    security = [f"ALTER TABLE {target} ENABLE ROW LEVEL SECURITY"] if has_row_security else []
    for statement in (*revocations, *grants, *security, "SAVEPOINT rights"):
        run(statement, execution_options={"no_parameters": True})
    try:
        run(f"ALTER TABLE {target} OWNER TO {owner}", execution_options={"no_parameters": True})
    except ProgrammingError:  # This login cannot act as that role, which has all privileges anyway.
        run("ROLLBACK TO SAVEPOINT rights")
