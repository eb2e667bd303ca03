"""Leases and what is built on them: locks, elections, mirrors, and tasks that outlast an outage."""
