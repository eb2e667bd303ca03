"""Consul's HTTP API, in the packages ``catalog``, ``registration``, ``keys`` and ``sessions``.

``resource`` is ``/v1/``, and ``access`` checks the caller. ``query`` parses the parameters of a request, and
``jsonobject`` its body. ``changequeue`` keeps related writes in order.
"""
