"""Scheduling of work on the reactor: time slices, fair queues, periodic tasks, backoff and timeouts.

No turn of the reactor may take more than 50 ms, or Raft, keepalives and other clients would wait. So work whose size a
client chooses is a generator that yields after each slice (``slices.py``). The ``Slicer`` in ``turns.py`` runs slices
for 5 ms in each turn, or 1 ms while several clients share the member. Give it the client of the call, so that clients
are served in turn. A generator that needs the database yields a query (``storage/mvcc/fetching.py``). A large message
is a list of parts from its source to the socket, and is never joined.

Invariants:
- No turn's work grows with the size of a request: ``tests/unit/api/services/test_large.py``.
- Clients get equal shares, however many requests and connections they have: ``tests/unit/scheduling/test_fairness.py``.
- Setting the wall clock delays nothing and ends no lease early: ``tests/long/cluster/test_clock_steps.py``.
"""
