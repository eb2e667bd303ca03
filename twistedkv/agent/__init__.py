"""The agent runs beside an application: it registers and serves services, renders templates and supervises programs.

It uses only the client library, so it also works with etcd. The commands in :mod:`twistedkv.cli.services` start it.

- ``dns`` and ``http`` are the servers of ``tkv service serve``; ``listening`` opens their ports.
- ``registration`` is ``tkv service register``, and ``servicefile`` reads its ``--file``.
- ``templates`` is ``tkv render``, and ``environment`` is ``tkv run``. Both get their keys from ``reads``.
- ``supervisor`` starts, signals, restarts and stops the user's program.
- ``errors``, ``messages`` and ``retries`` report failures and progress.

Every start of ``tkv`` imports ``errors``, so neither that module nor this one may import Twisted.
"""
