"""The options and output of ``service``, ``render`` and ``run``. :mod:`twistedkv.agent` does their work."""
