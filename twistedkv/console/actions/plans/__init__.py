"""Answers the page's requests that change many keys.

``requests`` has a stream for each kind of change, and ``planning`` what they share. ``importing`` reads a file,
``previews`` describes a plan, and ``jobs`` a job. The rules for plans are in :mod:`twistedkv.keyspace.plans`.
"""
