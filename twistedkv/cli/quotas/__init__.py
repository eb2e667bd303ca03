"""``quota``, and the tables of use against limit. :mod:`twistedkv.admin.quotas` asks the members."""
