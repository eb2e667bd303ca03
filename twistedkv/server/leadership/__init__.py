"""Replaces a slow leader. docs/reference/failures.md has the rules, under "Leadership transfers".

1. :mod:`.exchange` sends reports between the voters, from which :mod:`.links` measures their round trips.
2. On the leader, :mod:`.monitor` asks :mod:`.policy` which voters are clearly better.
3. If one has been so for a while, and :mod:`.backoff` allows it, the monitor starts Raft's leadership transfer.
"""
