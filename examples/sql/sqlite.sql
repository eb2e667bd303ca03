-- Queries for the views of a twistedkv member, on SQLite.
-- Run them with: sqlite3 -readonly data/twistedkv.db < sqlite.sql

-- Changes in the last hour.
SELECT revision, key, value, deleted FROM history WHERE time > datetime('now', '-1 hour') ORDER BY revision;

-- The number of keys under each top-level prefix.
SELECT substr(key, 1, 1 + nullif(instr(substr(key, 2), '/'), 0)) AS prefix, count(*)
FROM keys GROUP BY prefix ORDER BY prefix;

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
SELECT * FROM keys WHERE raw_key = CAST('/config/theme' AS BLOB);

-- All keys with a prefix, using the index. In ASCII, 0 follows /.
SELECT * FROM keys WHERE raw_key >= CAST('/config/' AS BLOB) AND raw_key < CAST('/config0' AS BLOB);
