"""Applications that ``test_servers`` runs in real servers, with ``examples/python`` on the path."""
