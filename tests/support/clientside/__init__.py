"""Runs the client library and the commands of ``tkv`` against servers in memory."""
