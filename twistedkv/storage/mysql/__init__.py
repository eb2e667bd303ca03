"""Everything that is specific to MySQL, MariaDB and Galera."""
