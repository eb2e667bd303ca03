"""Limits by prefix and by user: the service that sets them, and the checks that enforce them.

The member that a client asks checks each request before it proposes it. :mod:`twistedkv.state.cluster.quotas` only
stores the limits.
"""
