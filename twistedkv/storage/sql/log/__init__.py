"""The WAL in a table of a database server, and what a standby needs to take it over. Each server's part is a
:class:`~twistedkv.storage.sql.log.dialect.LogDialect`.
"""
