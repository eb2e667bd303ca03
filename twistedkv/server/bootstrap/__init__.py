"""The first start of a member: bootstraps or joins a cluster, optionally by discovery."""
