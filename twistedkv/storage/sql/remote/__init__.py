"""What all databases on servers share: choosing a server, and not waiting for one longer than is useful."""
