"""Real applications that were written for Consul register, read keys and take locks through ``tkv service serve``.
Go's client and Patroni also use etcd's API.

``make test-applications`` runs these tests; :mod:`tests.applications.programs` builds the applications.
"""
