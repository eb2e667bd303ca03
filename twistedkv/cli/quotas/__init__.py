"""``quota``, and the tables of usage and limits. :mod:`twistedkv.admin.quotas` asks the members."""
