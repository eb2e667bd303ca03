-- Queries for the views of a twistedkv member, on PostgreSQL.
-- Run them with: psql DATABASE -f postgresql.sql

-- Changes in the last hour.
SELECT revision, key, value, deleted FROM history WHERE time > now() - interval '1 hour' ORDER BY revision;

-- The number of keys under each top-level prefix.
SELECT substring(key FROM '^.[^/]*/') AS prefix, count(*) FROM keys GROUP BY prefix ORDER BY prefix;

-- Locks and elections. The key whose place is 1 holds the lock or is the leader, and the others are waiting.
SELECT key, lease, mod_time, row_number() OVER (
  PARTITION BY substr(key, 1, length(key) - length(ltrim(lease, '0'))) ORDER BY create_revision
) AS place
FROM keys WHERE key LIKE '%/' || ltrim(lease, '0') ORDER BY key;

-- Leases without keys. The database does not record when a lease expires; use `tkv lease timetolive ID` for that.
SELECT id, ttl FROM leases WHERE id NOT IN (SELECT lease FROM keys WHERE lease IS NOT NULL) ORDER BY id;

-- The keys that are written most often.
SELECT key, version, mod_time FROM keys ORDER BY version DESC, key LIMIT 10;

-- One key, using the index.
-- raw_key contains only the first 1,024 bytes of a longer key.
SELECT * FROM keys WHERE raw_key = '/config/theme';

-- All keys with a prefix, using the index. In ASCII, 0 follows /.
SELECT * FROM keys WHERE raw_key >= '/config/' AND raw_key < '/config0';
