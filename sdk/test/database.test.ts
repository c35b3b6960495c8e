// These tests cover the connection that ORMs and extensions get, and the checks of migrations.
import assert from "node:assert/strict";
import { it } from "node:test";
import type SQLite from "better-sqlite3";
import { eq } from "drizzle-orm";
import { drizzle } from "drizzle-orm/better-sqlite3";
import { integer, sqliteTable, text } from "drizzle-orm/sqlite-core";
import * as vec from "sqlite-vec";
import { test } from "tenure-sdk/testing";
import { Caches } from "../src/caches.js";
import { Base, itemTable, start, stored } from "./virtual.js";

const user = sqliteTable("user", { id: integer().primaryKey(), name: text() });
const post = sqliteTable("post", { id: integer().primaryKey(), userId: integer() });

class Blog extends Base {
  static migrations = [
    "CREATE TABLE user (id INTEGER PRIMARY KEY, name); CREATE TABLE post (id INTEGER PRIMARY KEY, userId)",
  ];
}

it("runs Drizzle in a transaction", async (t) => {
  const { app, request, inside, logged } = await start(t, Blog);
  await inside((a) =>
    a.write((tx) => {
      drizzle(tx.db).insert(user).values({ id: 1, name: "ann" }).run();
      drizzle(tx.db).transaction((nested) => nested.insert(post).values({ id: 77, userId: 1 }).run());
    }),
  );
  const joined = await inside((a) =>
    a.read((tx) => drizzle(tx.db).select().from(user).innerJoin(post, eq(user.id, post.userId)).all()),
  );
  assert.deepEqual(joined, [{ user: { id: 1, name: "ann" }, post: { id: 77, userId: 1 } }]);

  const duplicate = await request((a) =>
    a.write((tx) => [2, 1].map((id) => drizzle(tx.db).insert(user).values({ id }).run())),
  );
  assert.deepEqual([duplicate.status, stored(app, "SELECT id FROM user")], [400, [1]]);

  await inside((a) => a.read((tx) => tx.sql`SELECT * FROM user JOIN post ON userId = user.id`));
  assert.match(logged(), /two columns of one name[^]*'id'/);
});

it("lets the connection write only inside write", async (t) => {
  const { app, inside } = await start(t, Blog);
  const insert = (db: SQLite.Database) => drizzle(db).insert(user).values({ name: "x" });
  await assert.rejects(
    inside((a) => a.read((tx) => insert(tx.db).run())),
    /readonly/,
  );
  const kept = await inside((a) => a.write((tx) => tx.db));
  assert.throws(() => insert(kept).run(), /readonly/);
  await assert.rejects(
    // @ts-expect-error The compiler refuses a query that has not run, too.
    inside((a) => a.write((tx) => insert(tx.db))),
    /with run or all/,
  );
  assert.deepEqual(stored(app, "SELECT id FROM user"), []);
  await inside((a) => a.write(() => insert(kept).run()));
  assert.deepEqual(stored(app, "SELECT id FROM user"), [1]);
});

it("reopens a tenant that has broken its connection, even with onError", async (t) => {
  class Lenient extends Blog {
    static onError = () => new Response(null, { status: 500 });
  }
  const { request } = await start(t, Lenient);
  const mistakes = [(db: SQLite.Database) => db.close(), (db: SQLite.Database) => db.prepare("SELECT 1").iterate()];
  for (const mistake of mistakes) {
    assert.equal((await request((a) => a.write((tx) => void mistake(tx.db)))).status, 503);
    assert.equal((await request((a) => a.write((tx) => tx.sql`INSERT INTO user DEFAULT VALUES`))).status, 200);
  }
});

it("loads sqlite-vec before the migrations", async (t) => {
  class Memory extends Base {
    static migrations = ["CREATE VIRTUAL TABLE memory USING vec0(embedding float[2])"];
    static beforeMigrations = vec.load;
  }
  const { app, inside } = await start(t, Memory);
  await inside((a) => a.write((tx) => tx.sql`INSERT INTO memory (rowid, embedding) VALUES (1, '[0,1]'), (2, '[1,0]')`));
  await app.skip(0);
  const nearest = await inside((a) =>
    a.read((tx) => tx.sql`SELECT rowid FROM memory WHERE embedding MATCH '[0.9,0.1]' AND k = 1`),
  );
  assert.deepEqual(nearest, [{ rowid: 2 }]);
});

it("neither repeats nor skips a migration silently", async (t) => {
  const insert = "INSERT INTO item VALUES ('once')";
  class Changing extends Base {
    static migrations = [itemTable, insert];
  }
  const { app, logged } = await start(t, Changing);
  const deploy = async (strict: boolean, ...migrations: string[]) => {
    Changing.strictMigrations = strict;
    Changing.migrations = migrations;
    await app.skip(0);
    await Changing.create("a");
  };
  stored(app, "PRAGMA user_version = 0"); // as after a dump
  await deploy(true, itemTable, insert);
  assert.deepEqual([stored(app, "SELECT id FROM item"), stored(app, "PRAGMA user_version")], [["once"], [2]]);
  await deploy(true, itemTable); // a database that is ahead
  assert.equal(logged(), "");

  const edited = [itemTable, "SELECT 2", "INSERT INTO item VALUES ('later')"];
  await assert.rejects(deploy(true, ...edited), /migration 2 differs/);
  assert.deepEqual(stored(app, "PRAGMA user_version"), [2]);
  await deploy(false, ...edited);
  assert.deepEqual(stored(app, "SELECT id FROM item"), ["once", "later"]);
  assert.match(logged(), /migration 2 differs/);

  stored(app, "DELETE FROM _tenure_migrations");
  stored(app, "PRAGMA user_version = 20240131");
  await deploy(true, itemTable);
  assert.match(logged(), /user_version is 20240131, so migrations from 1 on were skipped/);
});

it("refuses a bad script at startup", (t) => {
  const log = t.mock.method(console, "error", () => {});
  const rehearse = (script: string, strict = true) =>
    test(
      class extends Base {
        static migrations = [script];
        static strictMigrations = strict;
      },
    ).close();
  const goose = "-- +goose Up\nCREATE TABLE t (a);\n-- +goose Down\nDROP TABLE t;";
  assert.throws(() => rehearse(goose), /migration 1 has a Down section/);
  rehearse(goose, false);
  assert.equal(log.mock.callCount(), 1);
  assert.throws(() => rehearse("-- t\rCREATE TABLE t (a);\r"), /migration 1 has a comment that ends with CR alone/);
  assert.throws(() => rehearse("CREATE TABLE t (a);\0CREATE TABLE u (a);"), /migration 1 has a NUL character/);
  rehearse("-- t\r\nCREATE TABLE t (a);\rCREATE TABLE u (a); -- u\r");
  assert.throws(() => rehearse("BEGIN; CREATE TABLE t (a); COMMIT"), /remove BEGIN and COMMIT/);
  assert.throws(() => rehearse("CREATE TABLE t (a); COMMIT"), /remove BEGIN and COMMIT/);
  assert.throws(() => rehearse("PRAGMA journal_mode = DELETE"), /migration 1: .*wal mode/i);
});

it("takes other line endings and final white space for no edit", async (t) => {
  const scripts = ["SELECT\n1", "SELECT\n1\n", "SELECT\r\n1\r\n", "SELECT\n1 \n\n", "SELECT\n1\n      "];
  class Strict extends Base {
    static strictMigrations = true;
  }
  const { app } = await start(t, Strict);
  const open = async (tenant: number, script: string) => {
    Strict.migrations = [script];
    await app.skip(0);
    await Strict.create(String(tenant));
  };
  for (const [tenant, first] of scripts.entries()) {
    for (const script of [first, ...scripts]) await open(tenant, script);
  }
  await assert.rejects(open(0, "SELECT 1"), /migration 1 differs/);
});

it("frees the least recently used caches only near the memory limit", () => {
  for (const [limit, want] of [
    [0, []],
    [2 ** 40, []],
    [process.memoryUsage.rss(), [1, 2]],
  ] as const) {
    const trimmed: number[] = [];
    const databases = [0, 1, 2, 3, 4, 5].map((i) => ({
      trim() {
        trimmed.push(i);
        throw new Error("the connection is busy");
      },
    }));
    const caches = new Caches(limit);
    for (const i of [0, 1, 2, 3, 0, 4, 5]) caches.use(databases[i]!);
    assert.deepEqual(trimmed, want);
  }
});
