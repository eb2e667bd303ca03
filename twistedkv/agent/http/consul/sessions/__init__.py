"""Consul's sessions.

``routes`` answers the requests, and ``definitions`` parses their bodies. ``store`` has the leases of sessions, some of
which ``renewer`` keeps alive. ``releases`` frees the keys of a session that has ended. ``boot`` detects reboots.
"""
