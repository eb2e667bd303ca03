"""The registration of services and checks through Consul's API.

``routes`` answers the requests, and ``definitions`` parses their bodies. ``registry`` keeps the instances registered
through ``nodekeys``, and stores their definitions through ``pending``.
``checks`` holds the state of each check, which ``ttlstore`` stores for TTL checks. ``details`` is the part of a
definition that other agents need, such as the ID. ``maintenance`` disables single instances.
``restoreguard`` corrects the stored keys after a restore of the cluster.
"""
