-- sqlite3 sample.db <sample.sql
-- Every kind of page: tables, indexes, overflow (also in the schema), a pointer map and a freelist.
PRAGMA page_size = 512;
PRAGMA auto_vacuum = INCREMENTAL;
CREATE TABLE notes(id INTEGER PRIMARY KEY, title TEXT, body TEXT);
CREATE INDEX titles ON notes(title);
CREATE TABLE tags(name TEXT PRIMARY KEY) WITHOUT ROWID;
CREATE VIEW long_view AS SELECT
	'a definition that is longer than a page, so that its row of the schema overflows' AS a,
	'a definition that is longer than a page, so that its row of the schema overflows' AS b,
	'a definition that is longer than a page, so that its row of the schema overflows' AS c,
	'a definition that is longer than a page, so that its row of the schema overflows' AS d,
	'a definition that is longer than a page, so that its row of the schema overflows' AS e,
	'a definition that is longer than a page, so that its row of the schema overflows' AS f;
INSERT INTO notes SELECT value, printf('%d%.*c', value, value * 6, 't'), printf('%.*c', value * 50, 'b') FROM generate_series(1, 24);
INSERT INTO tags SELECT 'tag ' || value FROM generate_series(1, 60);
DELETE FROM notes WHERE id % 8 = 0;
