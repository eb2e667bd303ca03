"""Real members in memory, whose clock, disk and network the test controls."""
