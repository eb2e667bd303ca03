-- Queries for the views of a twistedkv member, on MySQL and MariaDB.
-- Run them with: mysql DATABASE < mysql.sql

-- Changes in the last hour.
SELECT revision, `key`, value, deleted FROM history WHERE time > utc_timestamp() - INTERVAL 1 HOUR ORDER BY revision;

-- The number of keys under each top-level prefix.
SELECT regexp_substr(`key`, '^.[^/]*/') AS prefix, count(*) FROM `keys` GROUP BY prefix ORDER BY prefix;

-- Locks and elections. The key whose place is 1 holds the lock or is the leader, and the others are waiting.
SELECT `key`, lease, mod_time, row_number() OVER (
  PARTITION BY regexp_replace(`key`, '[^/]+$', '') ORDER BY create_revision
) AS place
FROM `keys` WHERE `key` LIKE concat('%/', trim(LEADING '0' FROM lease)) ORDER BY `key`;

-- Leases without keys. The database does not record when a lease expires; use `tkv lease timetolive ID` for that.
SELECT id, ttl FROM leases WHERE id NOT IN (SELECT lease FROM `keys` WHERE lease IS NOT NULL) ORDER BY id;

-- The keys that are written most often.
SELECT `key`, version, mod_time FROM `keys` ORDER BY version DESC, `key` LIMIT 10;

-- One key, using the index.
-- The index needs MySQL 8.0.29 or later.
-- For a longer key, raw_key contains the first 1,024 bytes and the key's SHA-256.
SELECT * FROM `keys` WHERE raw_key = '/config/theme';

-- All keys with a prefix, using the index. In ASCII, 0 follows /.
SELECT * FROM `keys` WHERE raw_key >= '/config/' AND raw_key < '/config0';
