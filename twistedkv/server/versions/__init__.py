"""What a member tells members of other releases, and what it must not send them.

No member of etcd 3.6 or later receives an entry that would crash it: ``tests/compat/v2/test_later.py``.
"""
