"""Requests that wait for changes: long polls, and streams of server-sent events."""
