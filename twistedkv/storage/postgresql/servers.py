"""Connects to the right server among those in a URL, and disconnects when that server's role changes."""

from collections.abc import Callable, Mapping
from threading import Event
from typing import TYPE_CHECKING, Any

from sqlalchemy import Connection

from twistedkv.storage.backend import DatabaseUnavailableError
from twistedkv.storage.postgresql.schemas import MemberSchema
from twistedkv.storage.sql.remote.primaries import PrimaryMonitor, ServerList

if TYPE_CHECKING:
    from twistedkv.storage.postgresql.libpq import DriverConnection


class ServerConnector:
    """The servers of one database, as one process uses them.

    Args:
        database: the name for messages.
        schema: the member's schema on each server.
        interrupted: ends all waiting.
        fresh_password: runs the password command, if there is one.
    """

    def __init__(
        self, database: str, schema: MemberSchema, interrupted: Event, fresh_password: Callable[[], str | None]
    ) -> None:
        self.primaries = PrimaryMonitor(database, interrupted)
        self._database = database
        self._schema = schema
        self._fresh_password = fresh_password
        self._several: Mapping[str, str] | None = None  # The parameters of libpq, if they name several servers.

    def connect(self, parameters: Mapping[str, str], context: Any) -> DriverConnection:
        """Open a session. Without ``target_session_attrs`` it only reads, and so a standby will do.

        Raises:
            DatabaseUnavailableError: the roles of the servers do not allow safe writes, or there are two primaries.
        """
        from twistedkv.storage.postgresql import libpq, roles  # These need the driver.

        servers = roles.PostgreSQLServerList(parameters, self._schema.name, roles.SLOT_PAUSES_S)
        if "target_session_attrs" not in parameters:
            if servers.are_several:
                self.primaries.allow_reading(servers)
            return servers.when_free(lambda: libpq.connect(parameters, context, self._fresh_password))
        self._several = parameters if servers.are_several else None
        address = self.primaries.choose(servers) if servers.are_several else servers.addresses[0]
        session = servers.when_free(lambda: libpq.connect(servers.parameters[address], context, self._fresh_password))
        self.primaries.add(session, address)
        return session

    def check_role(self, connection: Connection) -> None:
        """See :meth:`~twistedkv.storage.sql.dialect.Dialect.check_role`."""
        # A reload of default_transaction_read_only ends no session, so each would keep its lock on this server.
        if connection.exec_driver_sql("SHOW transaction_read_only").scalar() == "on":
            reason = "the server has become read-only"
            self.primaries.leave(reason)
            connection.invalidate()
            raise DatabaseUnavailableError(f"{self._database}: {reason}; check its default_transaction_read_only")
        parameters = self._several
        if parameters is not None:
            self.primaries.watch(lambda: self._server_list(parameters))

    def _server_list(self, parameters: Mapping[str, str]) -> ServerList:
        from psycopg import OperationalError

        from twistedkv.storage.postgresql.roles import PostgreSQLServerList  # This needs the driver.

        password = self._fresh_password()
        if password:
            parameters = {**parameters, "password": password}
        try:
            # The servers are probed again soon, so there is no retry.
            return PostgreSQLServerList(parameters, self._schema.name, pauses_s=())
        except OperationalError as error:
            raise DatabaseUnavailableError(f"{self._database}: {error}") from error
