"""Warns of settings of a database server that put the data at risk."""

from functools import cache

from twisted.logger import Logger

_log = Logger()


@cache
def warn_once(database: str, risk: str) -> None:
    """Log a risk once for each process. The database, the WAL and the CA each have their own sessions and dialects."""
    _log.warn("{database}: {risk}", database=database, risk=risk)
