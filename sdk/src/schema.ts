// The stored format and its rules are those of package app: see app/README.md.
import type { Database } from "better-sqlite3";
import { messageOf } from "./errors.js";
import { digest, matches } from "./script.js";

const jobSchema = `CREATE VIEW _tenure_version AS SELECT 1 AS jobs;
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
CREATE INDEX _tenure_jobs_failing ON _tenure_jobs (id) WHERE error IS NOT NULL;`;

/** A Schema is the static part of a tenant class that concerns its database. */
export interface Schema {
  readonly migrations: readonly string[];
  readonly strictMigrations: boolean;
  beforeMigrations?(db: Database): void;
}

/**
 * These mistakes make SQLite run more or less of a script than its author expects, without an error.
 * The first is the marker of goose, sql-migrate or dbmate. Package app has the same list.
 */
const scriptMistakes: [RegExp, string][] = [
  [
    /^[ \t]*--[ \t]*(\+goose[ \t]+down|\+migrate[ \t]+down|migrate:down)\b/im,
    "a Down section, which runs too; remove it",
  ],
  [
    /--[^\n]*\r[ \t]*\S/,
    "a comment that ends with CR alone, so SQLite skips the next lines too; end lines with LF or CRLF",
  ],
  [/\0\s*[^\s\0]/, "a NUL character, at which SQLite stops reading; remove it, and save the script as UTF-8"],
];
const removeTransaction = "remove BEGIN and COMMIT, because each migration runs in its own transaction";

/** scriptProblem describes the first script that has one of the scriptMistakes. */
function scriptProblem(migrations: readonly string[]): string {
  for (const [i, script] of migrations.entries()) {
    const mistake = scriptMistakes.find(([pattern]) => pattern.test(script));
    if (mistake) return `migration ${i + 1} has ${mistake[1]}`;
  }
  return "";
}

/** checkScripts runs at startup. It throws if the schema is strict, and otherwise logs. */
export function checkScripts({ migrations, strictMigrations }: Schema): void {
  const problem = scriptProblem(migrations);
  if (problem && strictMigrations) throw new Error(problem);
  if (problem) console.error("the migrations need attention", { problem });
}

/**
 * migrate adds the job table and runs the missing migrations. It accepts a database that is ahead.
 * It returns a problem to report, or an empty string.
 * After an error, the caller must close the database, which rolls the script back.
 */
export function migrate(db: Database, { migrations, strictMigrations }: Schema): string {
  const number = (query: string) => db.prepare(query).pluck().get() as number;
  if (!number("SELECT count(*) FROM sqlite_schema WHERE name = '_tenure_version'")) {
    db.exec(`BEGIN IMMEDIATE; ${jobSchema} COMMIT`);
  }
  const format = number("SELECT jobs FROM _tenure_version");
  const version = number("PRAGMA user_version");
  if (format !== 1) throw new Error(`the job table has format ${format}, but this SDK knows only format 1; upgrade it`);
  if (version < 0) throw new Error(`PRAGMA user_version is ${version}, but must count the migrations`);

  // After a merge of two branches, the count alone would skip one script and repeat another.
  db.exec("CREATE TABLE IF NOT EXISTS _tenure_migrations (number INTEGER PRIMARY KEY, sha256 TEXT NOT NULL) STRICT");
  const difference = compare(db, migrations);
  if (difference && strictMigrations) throw new Error(difference);

  // A dump omits user_version, so the recorded numbers count too. Release 0.4.0 reads only user_version.
  const highest = number("SELECT coalesce(max(number), 0) FROM _tenure_migrations");
  const applied = Math.max(version, highest);
  if (applied > version) db.pragma(`user_version = ${applied}`);

  db.pragma("foreign_keys = OFF"); // or rebuilding a table would cascade
  const violations = () => number("SELECT count(*) FROM pragma_foreign_key_check");
  for (let n = applied + 1; n <= migrations.length; n++) {
    try {
      const script = migrations[n - 1]!;
      const before = violations();
      db.exec(`BEGIN IMMEDIATE; ${script}`);
      if (!db.inTransaction) throw new Error(`it ends its transaction; ${removeTransaction}`);
      if (violations() > before)
        throw new Error("it leaves rows whose foreign key refers to no row; delete or update them");
      db.exec(`REPLACE INTO _tenure_migrations VALUES (${n}, '${digest(script)}'); PRAGMA user_version = ${n}; COMMIT`);
    } catch (cause) {
      const advice = messageOf(cause).includes("a transaction within a transaction") ? `; ${removeTransaction}` : "";
      throw new Error(`migration ${n}: ${messageOf(cause)}${advice}`, { cause });
    }
  }
  db.pragma("foreign_keys = ON");

  if (difference) return difference;
  if (applied > migrations.length && highest < migrations.length) {
    return `PRAGMA user_version is ${applied}, so migrations from ${highest + 1} on were skipped although none of them is recorded; set it to the number of completed migrations`;
  }
  return scriptProblem(migrations);
}

/** compare throws if a script has moved in the list. Otherwise it describes the first one that has changed. */
function compare(db: Database, migrations: readonly string[]): string {
  const changed = db
    .prepare<[number], [number, string]>(
      "SELECT number, sha256 FROM _tenure_migrations WHERE number BETWEEN 1 AND ? ORDER BY number",
    )
    .raw()
    .all(migrations.length)
    .filter(([n, recorded]) => !matches(migrations[n - 1]!, recorded));
  for (const [n, recorded] of changed) {
    const listed = migrations.findIndex((script) => matches(script, recorded)) + 1;
    if (listed) {
      throw new Error(
        `migration ${listed} has already run as migration ${n}; restore the order of the list, and only append to it`,
      );
    }
  }
  if (!changed[0]) return "";
  return `migration ${changed[0][0]} differs from the script that this database has run; restore that script, and append the change as a new migration`;
}
