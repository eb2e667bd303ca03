"""Kubernetes with twistedkv as its store: its own storage tests, and a real API server and controller manager.

``make test-kubernetes`` runs these tests; :mod:`tests.kubernetes.programs` says where the programs come from.
"""
