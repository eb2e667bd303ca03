"""What really happened in a simulated cluster, and the guarantees that are compared with it."""
