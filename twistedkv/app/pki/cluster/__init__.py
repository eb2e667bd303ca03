"""Lets the members of a cluster manage their certificates together: invitations, renewals, revocations and a new CA.

The replicated register (:mod:`twistedkv.state.cluster.certificates`) says which CAs there are, and which keys are
issued or revoked. Each member has the CA's key, which it fetches from another member's peer port. So it renews its own
certificates, also after they have expired, and answers clients without asking anybody. SECURITY.md has the reasons.

:mod:`.keeper` does the work in the background, :mod:`.service` answers clients, and :mod:`.builder` connects the parts.
"""
