"""Certificates, encryption keys, file permissions, and the rules for secrets and for the isolation of users."""
