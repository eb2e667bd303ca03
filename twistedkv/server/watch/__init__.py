"""Sends clients the changes that their watches cover. :mod:`twistedkv.state.watch` decides which ones those are.

A watch begins in ``api/services/watch.py``. The path of an event:

1. ``Store.end`` (``storage/mvcc/store.py``) queues the changes for each *feed*. A client with many watches has its own.
2. ``MemberEvents.batch_applied`` (``server/core/events.py``) starts the delivery after each batch of entries.
3. ``WatchFeed.dispatch`` (``feed.py``) takes changes from the queue, one slice at a time.
4. ``WatchGroups.match`` (``state/watch/groups.py``) finds the watches that cover each changed key.
5. ``EventDelivery.send`` (``delivery.py``) has the events encoded once for all watches with the same options.
6. ``StreamOutbox.send_events`` (``outbox.py``) sends them, or refuses them if the client does not read.
7. ``CatchUpGroup._round`` (``catchup.py``) reads the missed events later. Until then, a watch keeps only a revision.
"""
