"""Prepares the tables for PostgreSQL's own ways to copy a database."""

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError
from twisted.logger import Logger

from twistedkv.storage.sql.schema import authority, columns_of, has_columns, key_revisions, metadata, schema_version

_log = Logger()


def allow_copies(connection: Connection) -> None:
    """Make the tables in PostgreSQL work with logical replication and ``pg_dump``, in the caller's transaction.

    Earlier releases can use the changed tables, so this needs no new version of the schema. A failure is only logged,
    and the next connection tries again: the role may not own a table, or a long backup may be reading it.
    """
    # In a published table without a primary key or replica identity, PostgreSQL refuses to change or delete rows.
    tables = connection.exec_driver_sql(
        "SELECT relname,"
        " relreplident = 'd' AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary),"
        " relrowsecurity AND NOT EXISTS (SELECT FROM pg_policy WHERE polrelid = c.oid)"
        " FROM pg_class c WHERE relname = ANY(%s) AND relkind = 'r' AND pg_table_is_visible(oid) ORDER BY relname",
        ([authority.name, key_revisions.name, schema_version.name],),
    )
    for name, lacks_identity, hides_rows in tables.fetchall():
        statements = [f"ALTER TABLE {name} REPLICA IDENTITY FULL"] if lacks_identity else []
        if name == authority.name and hides_rows:
            statements += _replace_row_security(connection)
        if not statements or not has_columns(connection, name, columns_of(metadata.tables.get(name, authority))):
            continue
        connection.exec_driver_sql("SAVEPOINT copies")
        try:
            for statement in statements:
                connection.exec_driver_sql(statement, execution_options={"no_parameters": True})
        except DBAPIError as error:
            connection.exec_driver_sql("ROLLBACK TO SAVEPOINT copies")
            _log.warn(
                "cannot prepare table {table} for replication and dumps: {reason}; as its owner, run {statements}",
                table=name,
                reason=" ".join(str(error.orig).split()),
                statements="; ".join(statements),
            )


def _replace_row_security(connection: Connection) -> list[str]:
    """The statements that protect the CA's key by privileges instead of row security, with which ``pg_dump`` fails.

    Roles that had a privilege on the table, but could not see its row, lose the privilege. Otherwise they would get the
    key, for example Supabase's role for anonymous requests.
    """
    roles = connection.exec_driver_sql(
        "SELECT DISTINCT coalesce(quote_ident(rolname), 'PUBLIC')"
        " FROM pg_class c, LATERAL (SELECT relacl UNION ALL SELECT attacl FROM pg_attribute WHERE attrelid = c.oid)"
        " AS granted (acl), aclexplode(acl) LEFT JOIN pg_roles ON pg_roles.oid = grantee"
        f" WHERE c.oid = '{authority.name}'::regclass AND grantee <> relowner AND rolbypassrls IS NOT TRUE"
    ).scalars()
    revocations = [f"REVOKE ALL ON {authority.name} FROM {role} CASCADE" for role in roles]
    return [*revocations, f"ALTER TABLE {authority.name} DISABLE ROW LEVEL SECURITY"]
