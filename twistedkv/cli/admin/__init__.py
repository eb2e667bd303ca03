"""Commands for administrators: servers, certificates, snapshots, storage, users and roles."""
