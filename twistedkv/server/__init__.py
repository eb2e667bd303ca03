"""One member of the cluster: replicates writes through Raft, stores and applies them, and answers reads.

This is a member without ports or a process of its own. :mod:`twistedkv.api` turns requests into calls on it, and
:mod:`twistedkv.app` opens its files and ports. Tests and the simulation run the same member with other clocks, threads
and networks.

Begin with :func:`.builder.build_member`, which names every part and what it works with. Then read :mod:`.core`, through
which ``ARCHITECTURE.md`` follows a Put.

The member and its parts:

- :mod:`.builder` creates the parts and connects them.
- :mod:`.parts` defines the groups of parts, and the environment that the host provides.
- :mod:`.member` is the running member, which the services, the background tasks and the process use.

Requests:

- :mod:`.core` proposes writes, drives Raft, applies committed entries, and orders linearizable reads.
- :mod:`.watch` sends clients the changes that their watches cover.
- :mod:`.lease` renews leases and reports their TTL, on the leader or by forwarding to it.
- :mod:`.auth` issues tokens and checks passwords.
- :mod:`.waiters` holds the callers that wait for a log entry or an index to be applied.
- :mod:`.replies` ends calls with the results of Deferreds, and encodes the headers of responses.
- :mod:`.ids` generates the IDs of requests and leases, and names the owner of a database.

The cluster:

- :mod:`.bootstrap` creates or joins a cluster at a member's first start.
- :mod:`.membership` adds, promotes, updates and removes members, and transfers leadership.
- :mod:`.leadership` replaces a slow leader with a voter that is clearly better.
- :mod:`.versions` decides which version to report, and what members of other releases must not be sent.
- :mod:`.peersite` sends and answers the HTTP requests between members, other than those of Raft.

Stored data:

- :mod:`.persistence` decides when to write to the WAL and the database, and when to delete from them.
- :mod:`.snapshot` sends, receives, loads and restores snapshots.
- :mod:`.etcdfiles` reads and writes etcd's file formats.
- :mod:`.backup` writes snapshots and log segments to a backup location, and rebuilds a point in time from them.
- :mod:`.integrity` checks a database for corruption.

Maintenance and monitoring:

- :mod:`.tasks` has the background tasks, such as automatic compaction, corruption checks and key rotation.
- :mod:`.metrics` has the Prometheus metrics and the statistics of the v2 API.
- :mod:`.diagnosis` tests the links to other members and verifies backups, for ``tkv doctor``.
"""
