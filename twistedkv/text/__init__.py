"""Numbers, durations and bytes as text for people: for messages, tables and logs."""
