"""Every change of many keys is a plan, which is shown, and then applied exactly as shown or stopped with the reason.

``plan.py`` has the plan, ``planner.py`` the rules by which a key gets into it, and ``kinds.py`` a function for each
kind of change. ``flags.py`` adds Consul's flags to a revert. ``access.py`` finds out beforehand what the server would
refuse. ``executor.py`` applies a plan and returns a receipt, from which ``kinds.py`` makes the plan that undoes it.
``outcome.py`` finds out what became of a transaction, and ``verifying.py`` examines a plan before it is applied. An
undo restores each key or names it: ``tests/unit/keyspace/test_plan_property.py``.
"""
