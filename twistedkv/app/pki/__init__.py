"""The certificates that twistedkv creates itself. Using them for TLS is left to :mod:`twistedkv.protocols.tls`.

``files/`` signs certificates and stores them in directories. ``cluster/`` lets the members manage their certificates
together. ``renewal.py`` renews those of a member; a client's are renewed by ``client/transport/renewal.py``.

Files are private, and a client's certificate does not open the peer port:
``tests/system/process/test_own_certificates.py``.
"""
