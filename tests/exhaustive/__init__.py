"""Checks every order of events in small clusters of real Raft nodes. This is a bounded check, not a proof.

- ``member.py`` has the state: a node, its disk and its drive loop. ``comparison.py`` says when two states are equal.
- ``events.py`` has what can happen to a member, and ``invariants.py`` what must never happen.
- ``bounds.py`` lists the clusters that are checked, and ``faults.py`` the faults that must be found in them.
- ``steps.py`` runs the real code. ``search.py`` decides whether a bound can have a violation, ``trace.py`` finds the
  shortest run with one, and ``report.py`` puts that into words.

``python -m tests.exhaustive figure-8 --without term-of-commits`` checks one bound with one fault.

Each reduction is marked with "Reduction:" where it is implemented, and says what it hides. docs/stability.md lists what
the bounds leave out.
"""
