"""Scheduling of work on the reactor: time slices, fair queues, periodic tasks, backoff and timeouts."""
