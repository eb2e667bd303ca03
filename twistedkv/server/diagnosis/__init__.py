"""The tests that a member makes for ``tkv doctor``. :mod:`twistedkv.admin` asks for them, and judges the results.

``links`` connects to the other members. ``rehearsals`` decides when the backups are restored as a test, ``trial`` is
the process that restores them, and ``headroom`` tells that process when it has to give way to the member.
"""
