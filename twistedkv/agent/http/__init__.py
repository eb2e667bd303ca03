"""What the servers of ``tkv service serve`` share: waiting for changes, sending large bodies, and limits."""
