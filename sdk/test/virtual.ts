// Helpers for the tests that run without a host, in virtual time.
import type { TestContext } from "node:test";
import { format } from "node:util";
import SQLite from "better-sqlite3";
import { Tenant } from "tenure-sdk";
import { test, type TestApp } from "tenure-sdk/testing";

export const itemTable = "CREATE TABLE item (id TEXT)";
export const day = 86_400_000;
export const after = (ms: number) => new Date(Date.now() + ms);
export const delay = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

/** Base lets a test run code inside a request. */
export class Base extends Tenant {
  static migrations = [itemTable];
  static work: (tenant: never) => unknown;
  async fetch(_request: Request) {
    return Response.json((await Base.work(this as never)) ?? null);
  }
}

export async function start<T extends Tenant>(t: TestContext, Class: typeof Tenant & (new () => T)) {
  const log = t.mock.method(console, "error", () => {});
  const app = test(Class);
  t.after(app.close);
  await Class.create("a");
  await Class.create("b");
  const request = (work: (tenant: T) => unknown) => ((Base.work = work), app.fetch("a"));
  /** inside returns the result of work, or throws its error without reopening the tenant. */
  async function inside<R>(work: (tenant: T) => R): Promise<Awaited<R>> {
    let result!: Promise<Awaited<R>>;
    await request((tenant) =>
      (result = (async (): Promise<Awaited<R>> => await work(tenant))()).then(
        () => {},
        () => {},
      ),
    );
    return result;
  }
  const logged = () => log.mock.calls.map((call) => format(...call.arguments)).join("\n");
  return { app, request, inside, logged };
}

export function stored(app: TestApp, query: string): unknown[] {
  const db = new SQLite(app.path("a"));
  try {
    const statement = db.prepare(query);
    return statement.reader ? statement.pluck().all() : (statement.run(), []);
  } finally {
    db.close();
  }
}
