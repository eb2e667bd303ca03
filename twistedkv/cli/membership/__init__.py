"""``tkv member``: the commands that list and change the members of a cluster."""
