"""Metrics of a member, for Prometheus and the statistics of the v2 API.

The metrics of a standby, which has no member yet, are in :mod:`twistedkv.api.standby`.
"""
