"""Base classes of tests with real processes, and tests that several kinds of server share."""
