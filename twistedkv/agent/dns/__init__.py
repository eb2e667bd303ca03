"""The DNS server, which answers queries about services over UDP and TCP. It refuses all other names.

``service`` opens the ports, and ``responder`` parses the queries and caches their answers. ``answers`` finds the
records for a name, ``hosts`` looks up the instances that are registered by host name, and ``wire`` encodes a response.
"""
