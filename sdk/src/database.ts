import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type SQLite from "better-sqlite3";
import { Caches } from "./caches.js";
import { openFile } from "./driver.js";
import { InvalidError } from "./errors.js";
import { checkScripts, migrate, type Schema } from "./schema.js";

/** A Value is a parameter of a query. A boolean is stored as 1 or 0. */
export type Value = string | number | bigint | boolean | Uint8Array | null;

/** A Tx is a transaction. It is valid until the function that received it returns. */
export interface Tx {
  /** sql runs one statement and returns its rows. Each interpolated value is a parameter, never SQL. */
  sql<Row = Record<string, Value>>(text: TemplateStringsArray, ...values: Value[]): Row[];
  /** query is like sql, for a statement that is built at run time, with ? for each value. */
  query<Row = Record<string, Value>>(text: string, ...values: Value[]): Row[];
}

/** A Transaction is what read and write pass to their function. */
export interface Transaction extends Tx {
  /**
   * db is the better-sqlite3 connection, for an ORM. Its statements belong to the transaction, and
   * it can change the database only inside write.
   */
  readonly db: SQLite.Database;
}

/** toColumn converts an integer, which the driver would store as a float, and in a TEXT column as "1.0". */
function toColumn(value: Value, index: number): Value {
  if (typeof value === "boolean" || Number.isSafeInteger(value)) return BigInt(value as number);
  if (value === null || value instanceof Uint8Array || Number.isFinite(value)) return value;
  if (typeof value === "string" || typeof value === "bigint") return value;
  const found = typeof value === "number" ? String(value) : `of type ${typeof value}`;
  throw new InvalidError(
    `SQL parameter ${index + 1}`,
    found,
    "a string, finite number, bigint, boolean, Uint8Array or null",
  );
}

/** fromColumns leaves an integer as a bigint only if a number would round it. */
function fromColumns(row: Record<string, unknown>): unknown {
  for (const [column, value] of Object.entries(row)) {
    if (typeof value === "bigint" && Number.isSafeInteger(Number(value))) row[column] = Number(value);
  }
  return row;
}

const warnedColumns = new Set<string>();

/** warnOfMergedColumns logs each name once that a result has twice, because a row keeps only the last. */
function warnOfMergedColumns(statement: SQLite.Statement): SQLite.Statement {
  const names = statement.reader ? statement.columns().map((column) => column.name) : [];
  const column = names.find((name, i) => names.indexOf(name) < i && !warnedColumns.has(name));
  if (column === undefined) return statement;
  warnedColumns.add(column);
  console.error("a query returns two columns of one name, and its rows have only the last; rename one with AS", {
    column,
    sql: statement.source.slice(0, 200),
  });
  return statement;
}

const caches = new Caches(process.constrainedMemory());

/** A Database runs synchronous transactions, so no other work of the process can interleave with one. */
export class Database {
  readonly #db: SQLite.Database;
  readonly #prepared = new WeakMap<TemplateStringsArray, SQLite.Statement>();
  #lent = false; // the app has the connection, so it is read-only outside write
  /** migrationProblem is empty unless the database's migrations differ from the list. */
  readonly migrationProblem: string;

  constructor(path: string, schema: Schema) {
    this.#db = openFile(path);
    try {
      this.#db.pragma("synchronous = OFF"); // the file is only a cache
      refuseAsync(schema.beforeMigrations?.(this.#db), "beforeMigrations cannot be async");
      this.migrationProblem = migrate(this.#db, schema);
      this.#lent = schema.beforeMigrations !== undefined;
      this.#allowWrites(false);
    } catch (error) {
      this.close();
      throw error;
    }
  }

  /** usable is false once the app has closed the connection, or has kept a transaction from ending. */
  get usable(): boolean {
    return this.#db.open && !this.#db.inTransaction;
  }

  get inTransaction(): boolean {
    return this.#db.inTransaction;
  }

  transact<T>(mode: "read" | "write", work: (tx: Transaction) => T): T {
    caches.use(this);
    let ended = false;
    const check = () => {
      // SQLite itself ends a transaction after some errors, and would then commit each statement.
      if (ended || !this.#db.inTransaction)
        throw new Error("the transaction has ended; use tx only inside its function, without COMMIT or ROLLBACK");
    };
    const run = <Row>(statement: SQLite.Statement, values: Value[]): Row[] => {
      check();
      if (mode === "read" && !statement.readonly) throw new Error("read cannot change the database; use write");
      const parameters = values.map(toColumn);
      if (!statement.reader) statement.run(parameters);
      const rows = statement.reader ? statement.safeIntegers().all(parameters) : [];
      return (rows as Record<string, unknown>[]).map(fromColumns) as Row[];
    };
    const lend = () => {
      check();
      const first = !this.#lent;
      this.#lent = true;
      if (first && mode === "read") this.#allowWrites(false);
      return this.#db;
    };
    const tx: Transaction = {
      sql: (text, ...values) => run(this.#prepare(text), values),
      query: (text, ...values) => run(warnOfMergedColumns(this.#db.prepare(text)), values),
      get db() {
        return lend();
      },
    };
    try {
      if (mode === "write") this.#allowWrites(true);
      this.#db.exec(mode === "write" ? "BEGIN IMMEDIATE" : "BEGIN");
      const result = work(tx);
      refuseAsync(
        result,
        "a transaction cannot be async; await before or after it, and end an ORM's query with run or all",
      );
      if (this.#lent && !this.#db.inTransaction)
        throw new Error("the transaction has ended early; any later statements of tx.db were committed");
      check();
      this.#db.exec("COMMIT");
      return result;
    } finally {
      ended = true;
      if (this.#db.inTransaction) this.#db.exec("ROLLBACK");
      if (mode === "write") this.#allowWrites(false);
    }
  }

  /** allowWrites does nothing until the connection is lent, because the pragma recompiles every statement. */
  #allowWrites(allowed: boolean): void {
    if (this.#lent) this.#db.exec(`PRAGMA query_only = ${!allowed}`);
  }

  #prepare(text: TemplateStringsArray): SQLite.Statement {
    if (!Array.isArray(text)) throw new TypeError("tx.sql is a template tag; write tx.sql`...` without parentheses");
    const statement = this.#prepared.get(text) ?? warnOfMergedColumns(this.#db.prepare(text.join("?")));
    this.#prepared.set(text, statement);
    return statement;
  }

  trim(): void {
    if (this.usable) this.#db.exec("PRAGMA shrink_memory");
  }

  close(): void {
    try {
      this.#db.close();
    } catch {
      // The driver cannot close a connection with an unfinished iterator. It must still hold no lock.
      this.#db.unsafeMode().exec(`${this.#db.inTransaction ? "ROLLBACK;" : ""} PRAGMA query_only = true`);
    }
  }
}

/** refuseAsync also refuses an ORM's query that has not run, which await would run outside the transaction. */
function refuseAsync(result: unknown, message: string): void {
  if (result instanceof Promise) result.catch(() => {}); // it fails at its next use of tx
  if (typeof Object(result).then === "function") throw new TypeError(message);
}

/** rehearse migrates an empty database, so that a broken version stops before it takes any tenant. */
export function rehearse(schema: Schema): void {
  checkScripts(schema);
  let directory: string;
  try {
    directory = mkdtempSync(join(tmpdir(), "tenure-rehearsal-"));
  } catch {
    return new Database(":memory:", schema).close(); // it misses only errors that need WAL mode
  }
  try {
    const path = join(directory, "empty.db");
    createFile(path);
    new Database(path, schema).close();
  } finally {
    rmSync(directory, { recursive: true });
  }
}

/** createFile creates a database in WAL mode, as the host does. */
function createFile(path: string): void {
  writeFileSync(path, "");
  openFile(path).exec("PRAGMA synchronous = OFF; PRAGMA journal_mode = WAL").close();
}
