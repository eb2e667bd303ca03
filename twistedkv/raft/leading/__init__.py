"""What only a leader does: replicating entries, confirming reads, and finding a successor when it is stuck."""
