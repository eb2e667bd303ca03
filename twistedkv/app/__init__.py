"""Turns options into a running member: the command, the twistd plugin, and the Twisted service.

``MemberService`` (``service.py``) is the root of the service tree. ``member/assembly.py`` creates each child from what
the earlier children have opened. Twisted's ``MultiService`` does not wait for a child, so ``tree.py`` has a subclass
that starts the children one after the other, and stops them in reverse order.
"""
