"""What only a leader does: replicating entries, confirming reads, and finding a successor when it is stuck.

A follower that is a majority with the leader gets the leader's durable index as an *early commit index*. DESIGN.md has
the proof. These followers get the real commit index instead:

- All, if the last durable entry is of an earlier term: a later leader can replace such an entry even on a majority.
- All, until the leader has applied a pending membership change: later entries need the new majority.
- A learner, any of four or more voters, and in a joint configuration, one that does not complete both majorities.
- One without ``early-commits``: etcd applies entries while it syncs them.
- One that has no clients, is stuck, or is not known to match the leader's log: reads would wait for it in vain.

These cases need no rule:

- An election or a transfer. The leader has synced the entry before it can vote, and its successor commits an entry of
  its own before it serves reads.
- A crash before the follower's sync. It has not applied or acknowledged the entry, and its WAL records a commit index
  only with or after the entries.
- A member under repair. It applies nothing, acknowledges only what it has stored, and heartbeats carry no early index.
- A log in a database server. A sync is that server's commit, and a member that is not sure that it still owns the log
  sends and applies nothing.
"""
