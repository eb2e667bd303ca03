"""Consul's keys and transactions.

``routes`` answers the requests, and ``exposed`` keeps their indexes. ``mirror`` follows one prefix into a ``table``.
``operations`` has the effects of writes and locks, which ``transactions`` commits.
"""
