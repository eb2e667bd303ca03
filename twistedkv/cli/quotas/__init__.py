"""``quota``, and the tables of usage and limits. :mod:`twistedkv.quotas.admin` asks the members."""
