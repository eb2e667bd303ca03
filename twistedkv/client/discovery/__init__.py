"""Service discovery: registers instances, checks their health, and follows the catalog of services.

``instances.py``, ``statuses.py`` and ``nodes.py`` define the keys. ``registration/`` writes them, according to the
health checks of ``checks/``. ``catalog.py`` reads them, and keeps instances that only an outage has deleted.

An instance has a key only while its checks pass and it is not disabled, and its report changes in the same revision:
``tests/unit/client/discovery/test_registrations.py``.
"""
