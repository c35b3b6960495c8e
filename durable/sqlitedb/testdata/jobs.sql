-- sqlite3 jobs.db < jobs.sql. For jobs-utf16.db, first run PRAGMA encoding = 'UTF-16le'.
PRAGMA page_size = 512;
CREATE VIEW _tenure_version AS SELECT 1 AS jobs;
CREATE TABLE _tenure_jobs (
  id       INTEGER PRIMARY KEY AUTOINCREMENT,
  name     TEXT NOT NULL,
  key      TEXT NOT NULL,
  arg      TEXT NOT NULL DEFAULT 'null',
  due      INTEGER NOT NULL CHECK (due BETWEEN 1 AND 253402300799999),
  attempts INTEGER NOT NULL DEFAULT 0,
  error    TEXT,
  UNIQUE (name, key)
) STRICT;
CREATE INDEX _tenure_jobs_due ON _tenure_jobs (due);
CREATE INDEX _tenure_jobs_name ON _tenure_jobs (name, due);
CREATE INDEX _tenure_jobs_failing ON _tenure_jobs (id) WHERE error IS NOT NULL;
CREATE TABLE _tenure_migrations (number INTEGER PRIMARY KEY, sha256 TEXT NOT NULL) STRICT;
INSERT INTO _tenure_migrations VALUES (1, 'a'), (2, 'b'), (3, 'c');
INSERT INTO _tenure_jobs (name, key, due) SELECT 'remind', value, value * 1000 FROM generate_series(1, 40);
INSERT INTO _tenure_jobs (name, key, arg, due) VALUES ('löschen', 'ann', json_quote(printf('%.900c', 'x')), 1), ('later', '', 'null', 253402300799999);
VACUUM;
