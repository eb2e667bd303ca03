"""twistedkv: a distributed, consistent key-value store on Twisted that speaks etcd's protocols."""

__version__ = "1.0.0"  # Raise the version with each change that users notice, and give it a heading in CHANGELOG.md.
