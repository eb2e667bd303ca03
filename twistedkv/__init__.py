"""twistedkv: a distributed, consistent key-value store on Twisted that speaks etcd's protocols."""

__version__ = "1.5.0"  # CONTRIBUTING.md has the steps of a release.
