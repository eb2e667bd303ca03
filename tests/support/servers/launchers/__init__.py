"""Start servers and commands for tests, alone or as a cluster."""
