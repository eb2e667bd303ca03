"""The headline figures: long runs, with load generators that are not ours."""
