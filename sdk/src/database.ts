import type SQLite from "better-sqlite3";
import { openFile } from "./driver.js";
import { InvalidError } from "./errors.js";
import { migrate } from "./schema.js";

/** A Value is a parameter of a query. A boolean is stored as 1 or 0. */
export type Value = string | number | bigint | boolean | Uint8Array | null;

/** A Tx is a transaction. It is valid until the function that received it returns. */
export interface Tx {
  /** sql runs one statement and returns its rows. Each interpolated value is a parameter, never SQL. */
  sql<Row = Record<string, Value>>(text: TemplateStringsArray, ...values: Value[]): Row[];
  /** query is like sql, for a statement that is built at run time, with ? for each value. */
  query<Row = Record<string, Value>>(text: string, ...values: Value[]): Row[];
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

/** A Database runs synchronous transactions, so no other work of the process can interleave with one. */
export class Database {
  readonly #db: SQLite.Database;
  readonly #prepared = new WeakMap<TemplateStringsArray, SQLite.Statement>();

  constructor(path: string, migrations: readonly string[]) {
    this.#db = openFile(path);
    try {
      this.#db.pragma("synchronous = OFF"); // the file is only a cache
      migrate(this.#db, migrations);
    } catch (error) {
      this.close();
      throw error;
    }
  }

  get inTransaction(): boolean {
    return this.#db.inTransaction;
  }

  transact<T>(mode: "read" | "write", work: (tx: Tx) => T): T {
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
    const tx: Tx = {
      sql: (text, ...values) => run(this.#prepare(text), values),
      query: (text, ...values) => run(this.#db.prepare(text), values),
    };
    this.#db.exec(mode === "write" ? "BEGIN IMMEDIATE" : "BEGIN");
    try {
      const result = work(tx);
      if (result instanceof Promise) {
        result.catch(() => {}); // it fails at its next use of tx
        throw new TypeError("a transaction cannot be async; await before or after it");
      }
      check();
      this.#db.exec("COMMIT");
      return result;
    } finally {
      ended = true;
      if (this.#db.inTransaction) this.#db.exec("ROLLBACK");
    }
  }

  #prepare(text: TemplateStringsArray): SQLite.Statement {
    if (!Array.isArray(text)) throw new TypeError("tx.sql is a template tag; write tx.sql`...` without parentheses");
    const statement = this.#prepared.get(text) ?? this.#db.prepare(text.join("?"));
    this.#prepared.set(text, statement);
    return statement;
  }

  close(): void {
    this.#db.close();
  }
}
