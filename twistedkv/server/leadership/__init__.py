"""Replaces a slow leader. docs/reference/failures.md has the rules, under "Leadership transfers".

1. :mod:`.exchange` sends reports between the voters, from which :mod:`.links` measures their round trips.
2. On the leader, :mod:`.monitor` asks :mod:`.policy` which voters are clearly better.
3. If one has been so for a while, and :mod:`.backoff` allows it, the monitor starts Raft's leadership transfer.

A voter is no candidate while it is starting, stopping, stuck, corrupt, under repair or behind with its log. If its
syncs are slower than the leader's, the difference adds to its time. The leader's own slow syncs do not count, because a
majority does not wait for them.
"""
