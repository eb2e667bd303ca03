"""The commands of etcdctl for keys, watches, leases, locks and elections."""
