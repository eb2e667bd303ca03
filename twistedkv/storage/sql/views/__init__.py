"""The views that show the tables in readable form; ``docs/sql.md`` describes them."""
