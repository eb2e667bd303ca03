"""The tests that a member makes for ``tkv doctor``. :mod:`twistedkv.admin` asks for them, and judges the results.

``links`` connects to the other members. ``backupverifier`` decides when the backups are restored as a test, which
:mod:`twistedkv.app.restore.verifyworker` does in a separate process.
"""
