"""twistedkv: a distributed, consistent key-value store on Twisted that speaks etcd's protocols."""

__version__ = "2.0.0"  # CONTRIBUTING.md has the steps of a release.
