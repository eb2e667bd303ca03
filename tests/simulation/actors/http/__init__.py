"""Clients of the HTTP API. They speak HTTP/1.1 to the members' ports, beside the gRPC clients and on the same keys."""
