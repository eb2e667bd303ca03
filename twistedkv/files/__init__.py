"""Creates files with the right permissions: private ones, and replacements that keep the rules of the old file."""
