"""The headline figures: runs with load generators that are not ours."""
