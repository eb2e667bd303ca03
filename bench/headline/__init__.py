"""The headline figures: twistedkv beside etcd, mostly as clusters run in production."""
