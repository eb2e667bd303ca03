"""Every change of many keys is a plan, which is shown, and then applied exactly as shown or stopped with the reason.

``plan`` has the plan, ``planner`` the rules by which a key gets into it, and ``kinds`` a function for each kind of
change. ``access`` finds out beforehand what the server would refuse. ``applying`` carries a plan out and gives a
receipt, from which ``kinds`` makes the plan that undoes it. ``outcome`` finds out what became of a transaction.
"""
