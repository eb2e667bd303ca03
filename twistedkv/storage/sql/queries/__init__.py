"""The queries of the history, in two sets: portable ones, and faster ones for a database that can seek."""
