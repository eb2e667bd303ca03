"""The certificates that twistedkv creates itself. Using them for TLS is left to :mod:`twistedkv.protocols.tls`.

:mod:`~twistedkv.app.pki.files` signs certificates and keeps them in directories. :mod:`~twistedkv.app.pki.cluster`
builds on that, and lets the members of a cluster manage their certificates together.
"""
