"""The machines of a simulated cluster: clocks, threads, disks, databases, a bucket, and the network."""
