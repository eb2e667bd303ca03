"""Lets the members of a cluster manage their certificates together: invitations, renewal, revocation and CA rotation.

The replicated registry (``state/cluster/certificates.py``) lists the CAs, and the issued and revoked keys. Each member
has the CA's key, which it fetches from another member's peer port. So it renews its own certificates, also after they
have expired, and answers clients without asking anybody. SECURITY.md has the reasons. ``reconciler.py`` does the work
in the background, ``service.py`` answers clients, and ``builder.py`` connects the parts.

The path from ``tkv member invite`` to a new voter, in which each step can be repeated:

1. ``InvitationIssuer.invite`` (``invitations.py``) signs a certificate for one hour, and records it in the registry.
2. ``join`` (``joining.py``) saves three keys on the new machine, and sends their signing requests.
3. ``InvitationIssuer.redeem`` (``invitations.py``) binds the invitation to them, adds a learner, and signs them.
4. ``bootstrap_or_join`` (``server/bootstrap/firststart.py``) asks the members for the new ID; an empty WAL is created.
5. ``SnapshotInstaller`` (``server/core/installer.py``) takes the leader's state, unless the leader has its whole log.
6. ``OwnCertificates.update`` (``owncertificates.py``) fetches the CA's key from a peer after the learner has caught up.
7. ``ProgressReporter.report`` (``owncertificates.py``) records the member's keys and progress.
8. ``become_voter`` (``joining.py``) asks the leader for the promotion.

Invariants:
- Clients are served while certificates and the CA are rotated: ``tests/system/cluster/test_rotation.py``.
- A program that trusts only a replaced CA still verifies the members:
  ``tests/long/certificates/test_running_programs.py``.
- A member that has confirmed a revocation enforces it: ``tests/simulation/checks/revocations.py``.
- A wrong clock deletes no certificate's record, and locks nobody out: ``tests/simulation/test_clocks.py``.
- A name belongs to one member, and a replica has no vote: ``tests/simulation/checks/identity.py``.
"""
