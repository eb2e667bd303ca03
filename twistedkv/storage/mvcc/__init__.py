"""The keys and their revisions in memory. No clock, disk or network: the caller reads and writes the database.

A large read takes the chunks of its range from the key index (``index.py``). A writer copies a chunk before it changes
one that a reader may have, so the read sees one revision however long it takes. It fetches only the values that it
returns. Before it begins, it waits for memory (``server/core/readmemory.py``). Then one step of
``api/services/reader.py`` checks its caller, takes its chunks, and keeps later compactions from deleting its rows.

A large write is prepared in slices that change no key, and is committed in one short step (``state/txn.py``). A delete
removes whole chunks; its rows and watch events are created when they are read (``spliced.py``). So neither a reader
nor the database ever has half of a write.
"""
