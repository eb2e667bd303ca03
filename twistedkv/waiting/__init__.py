"""Waiting for events, and repeating work. The server, the client library and the command line all use these."""
