"""Those who use a simulated cluster: clients of several kinds, and administrators. Each checks what it is told."""
