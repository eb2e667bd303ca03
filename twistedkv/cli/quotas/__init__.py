"""``quota``, and the tables of use against limit. :mod:`twistedkv.quotas.admin` asks the members."""
