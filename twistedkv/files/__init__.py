"""Handles files: their permissions, their paths, the lines of their errors, and systemd's files of variables."""
