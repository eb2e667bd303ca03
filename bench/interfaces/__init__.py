"""Each operation through each interface, beside a peer. Run by ``python -m bench.interfaces``."""
