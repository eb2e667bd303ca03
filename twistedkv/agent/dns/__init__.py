"""Answers DNS queries about services, over UDP and TCP. It refuses all other names.

``zone`` decides what a name stands for, ``hosts`` looks up the instances that are registered by host name, ``wire``
fits an answer into a message, and ``responder`` takes the queries.
"""
