// These tests use the package as an application's unit tests would: without a host, in virtual time.
import assert from "node:assert/strict";
import { copyFileSync, readFileSync } from "node:fs";
import { it } from "node:test";
import { Hono } from "hono";
import { CallError, InvalidError, type Socket, Tenant, type Tx } from "tenure-sdk";
import { test } from "tenure-sdk/testing";
import { after, Base, day, delay, start, stored } from "./virtual.js";

const repository = process.env.REPOSITORY ?? new URL("../../..", import.meta.url).pathname;

it("stores values as they are, and text as text", async (t) => {
  const { app, inside } = await start(t, Base);
  const text = "'); DROP TABLE item; --";
  await inside((a) => a.write((tx) => tx.sql`INSERT INTO item VALUES (${text}), (${7}), (${true})`));
  assert.deepEqual(stored(app, "SELECT id FROM item"), [text, "7", "1"]);
  const rows = await inside((a) =>
    a.read((tx) => tx.query("SELECT ? AS big, ? AS small, ? AS half", 2n ** 60n + 1n, 3, 0.5)),
  );
  assert.deepEqual(rows, [{ big: 2n ** 60n + 1n, small: 3, half: 0.5 }]);
  for (const value of [undefined, NaN, {}, ["x"], new Date()]) {
    await assert.rejects(
      inside((a) => a.write((tx) => tx.sql`INSERT INTO item VALUES (${value as never})`)),
      InvalidError,
    );
  }
});

it("rolls back a transaction that breaks a rule", async (t) => {
  const { app, inside } = await start(t, Base);
  const insert = (tx: Tx) => tx.sql`INSERT INTO item VALUES ('x')`;
  const mistakes: [RegExp, (a: Base, tx: Tx) => unknown][] = [
    [/boom/, () => assert.fail("boom")],
    [/cannot be async/, (_, tx) => Promise.resolve().then(() => insert(tx))],
    [/inside read or write/, (a) => void a.write(insert)],
    [/inside read or write/, (a) => void a.sync()],
    [/inside read or write/, () => void Base.create("c")],
    [/inside read or write/, () => void Base.delete("b")],
    [/has ended/, (_, tx) => [tx.sql`ROLLBACK`, insert(tx)]],
    [/template tag/, (_, tx) => tx.sql("SELECT 1" as never)],
  ];
  for (const [error, mistake] of mistakes) {
    await assert.rejects(
      inside((a) => a.write((tx) => (insert(tx), mistake(a, tx)))),
      error,
    );
  }
  await assert.rejects(
    // @ts-expect-error The compiler refuses it too.
    inside((a) => a.write(async (tx) => insert(tx))),
    /cannot be async/,
  );
  await assert.rejects(
    inside((a) => a.read(insert)),
    /use write/,
  );
  const leaked = await inside((a) => a.write((tx) => tx));
  await assert.rejects(
    inside((a) => a.write(() => insert(leaked))),
    /has ended/,
  );
  assert.deepEqual(stored(app, "SELECT id FROM item"), []);
});

it("keeps a closed instance from writing", async (t) => {
  const { app, inside } = await start(t, Base);
  const old = await inside((a) => a);
  await app.skip(0);
  assert(old.signal.aborted);
  assert.throws(() => old.write((tx) => tx.sql`INSERT INTO item VALUES ('x')`), /has closed/);
  assert(Number(await inside((a) => a.epoch)) > Number(old.epoch));
});

it("reopens a tenant after an exception, but not after bad input", async (t) => {
  const { request, inside } = await start(t, Base);
  const first = await inside((a) => a);
  assert.equal((await request(() => JSON.parse("{"))).status, 400);
  assert.equal((await request((a) => a.write((tx) => tx.sql`INSERT INTO _tenure_jobs (id) VALUES (1)`))).status, 400);
  assert.equal(await inside((a) => a), first);
  assert.equal((await request(() => assert.fail("boom"))).status, 503);
  assert.notEqual(await inside((a) => a), first);
});

it("runs, replaces, cancels and repeats jobs", async (t) => {
  const ran: string[] = [];
  class Jobs extends Base {
    note = this.job("note", 1000, (text: string) => ran.push(`${text} ${new Date().toISOString()}`));
    yearly = this.job("yearly", 1000, async () => {
      ran.push(String(new Date().getUTCFullYear()));
      await this.write((tx) => this.yearly.schedule(tx, "", after(366 * day)));
    });
  }
  const { app, inside } = await start(t, Jobs);
  await inside((a) =>
    a.write((tx) => {
      a.note.schedule(tx, "k", after(1000), "replaced");
      a.note.schedule(tx, "k", after(2500), "kept");
      a.note.schedule(tx, "c", after(1000), "cancelled");
      a.note.cancel(tx, "c");
      a.yearly.schedule(tx, "", new Date(-5));
    }),
  );
  await assert.rejects(
    inside((a) => a.write((tx) => (a.note.schedule(tx, "r", after(0), "rolled back"), assert.fail()))),
  );
  await app.skip(800 * day);
  assert.deepEqual(ran, ["2000", "kept 2000-01-01T00:00:02.500Z", "2001", "2002"]);

  const invalid: [string, unknown, unknown][] = [
    ["k", new Date("tomorow"), ""],
    ["k", new Date(Date.UTC(10000, 0)), ""],
    ["k", 5000, ""],
    ["é".repeat(513), after(0), ""],
    ["\ud800", after(0), ""],
    ["k", after(0), { at: new Date() }],
    ["k", after(0), new Map()],
    ["k", after(0), [NaN]],
    ["k", after(0), "x".repeat(1 << 20)],
  ];
  for (const [key, at, arg] of invalid) {
    await assert.rejects(
      inside((a) => a.write((tx) => a.note.schedule(tx, key, at as Date, arg as string))),
      InvalidError,
    );
  }
  await assert.rejects(
    inside((a) => a.job("late", 1000, () => {})),
    /field of the class/,
  );
});

it("backs off from a failing job, and stores its error", async (t) => {
  const times: number[] = [];
  class Failing extends Base {
    bad = this.job("bad", 1000, () => assert.fail(`${times.push(Date.now() / 1000)}`.padEnd(2000, "!")));
  }
  const { app, inside } = await start(t, Failing);
  await inside((a) => a.write((tx) => a.bad.schedule(tx, "", after(0))));
  await app.skip(12_000_000);
  const gaps = times.slice(1).map((time, i) => time - times[i]!);
  assert.deepEqual(gaps, [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048, 3600, 3600]);
  assert.deepEqual(stored(app, "SELECT error FROM _tenure_jobs WHERE attempts = 15"), ["15".padEnd(1000, "!")]);
});

it("retries a job whose backoff a fast clock has timed", async (t) => {
  class Mailer extends Base {
    mail = this.job("mail", 1000, () => {});
  }
  const { app, inside } = await start(t, Mailer);
  const jobs = { failed: [30 * day, 5], crashed: [900_000, 1], waiting: [3_600_000, 40], new: [30 * day, 0] };
  for (const [key, [ms, attempts]] of Object.entries(jobs)) {
    await inside((a) =>
      a.write((tx) => {
        a.mail.schedule(tx, key, after(ms!));
        tx.sql`UPDATE _tenure_jobs SET attempts = ${attempts!} WHERE key = ${key}`;
      }),
    );
  }
  await app.skip(0);
  await inside(() => {});
  await app.sleep(60_000);
  assert.deepEqual(stored(app, "SELECT key FROM _tenure_jobs ORDER BY key"), ["new", "waiting"]);
});

it("runs eight jobs of a name, one of a key, and starves no other name", async (t) => {
  const running = new Set<string>();
  const ran: string[] = [];
  class Busy extends Base {
    quick = this.job("quick", 1000, () => ran.push("quick"));
    slow = this.job("slow", 60_000, async (key: string) => {
      ran.push(running.has(key) ? "overlap" : key);
      running.add(key);
      await delay(10_000);
      running.delete(key);
    });
  }
  const { app, inside } = await start(t, Busy);
  await inside((a) =>
    a.write((tx) => {
      for (const key of "0123456789") a.slow.schedule(tx, key, after(0), key);
      a.quick.schedule(tx, "", after(1500));
    }),
  );
  await app.sleep(1500);
  assert.equal(ran.join(""), "01234567quick");
  await app.sleep(10_000);
  await inside((a) => a.write((tx) => a.slow.schedule(tx, "9", after(0), "9")));
  await app.sleep(30_000);
  assert.equal(ran.join(""), "01234567quick899");
  assert.deepEqual(stored(app, "SELECT id FROM _tenure_jobs"), []);
});

it("signals a job's timeout, and reopens the tenant if the job ignores it", async (t) => {
  const signals: AbortSignal[] = [];
  class Hanging extends Base {
    hang = this.job("hang", 5000, (_, signal) => new Promise(() => signals.push(signal)));
  }
  const { app, inside } = await start(t, Hanging);
  const first = await inside((a) => a.write((tx) => (a.hang.schedule(tx, "", after(0)), a)));
  await app.sleep(5000);
  assert.deepEqual([signals.length, signals[0]?.aborted, first.signal.aborted], [1, true, false]);
  await app.sleep(31_000);
  assert.deepEqual([signals.length, first.signal.aborted], [2, true]);
  assert.deepEqual(stored(app, "SELECT error FROM _tenure_jobs"), ["the previous attempt did not finish"]);
});

it("runs the jobs of the golden database of package app", async (t) => {
  const sent: string[] = [];
  class Mail extends Base {
    mail = this.job("mail", 60_000, (m: { to: string; n: number }) =>
      sent.push(`${m.to},${m.n},${new Date().toISOString().slice(11, 16)}`),
    );
  }
  const { app, inside } = await start(t, Mail);
  const documented = /```sql\n(.*?)\n```/s.exec(readFileSync(`${repository}/app/README.md`, "utf8"))?.[1];
  assert.equal(
    stored(app, "SELECT sql || ';' FROM sqlite_schema WHERE name GLOB '_tenure_[jv]*'").join("\n"),
    documented,
  );
  assert.deepEqual(stored(app, "SELECT number || ' ' || sha256 FROM _tenure_migrations"), [
    "1 3031213a364877d5a773616107fad38557edeff2ecdc1a8d98c50412903baace", // as in the tests of package app
  ]);
  await app.skip(0);
  copyFileSync(`${repository}/app/testdata/golden/jobs-v1.db`, app.path("a"));
  assert.deepEqual(await inside((a) => a.read((tx) => tx.sql`SELECT id FROM item`)), [{ id: "kept" }]);
  await app.skip(185_000);
  assert.deepEqual(sent, ["zoë,1,00:00", "bob,2,00:01", "cy,3,00:02"]);
  assert.deepEqual(stored(app, "SELECT name || ':' || coalesce(error, key) FROM _tenure_jobs ORDER BY id"), [
    "mail:last",
    "retired:this version of the app does not declare the job",
  ]);
});

it("migrates by the rules of package app", async (t) => {
  const parent = "CREATE TABLE parent (id INTEGER PRIMARY KEY); INSERT INTO parent VALUES (1)";
  const child = "CREATE TABLE child (id REFERENCES parent ON DELETE CASCADE); INSERT INTO child VALUES (1)";
  const rebuild =
    "CREATE TABLE p (id INTEGER PRIMARY KEY); INSERT INTO p SELECT * FROM parent; DROP TABLE parent; ALTER TABLE p RENAME TO parent";
  class Migrating extends Base {
    static migrations = ["CREATE TABLE ("];
  }
  assert.throws(() => test(Migrating), /migration 1: /);
  Migrating.migrations = [parent, child];
  const { app, inside } = await start(t, Migrating);
  const deploy = async (...migrations: string[]) => {
    Migrating.migrations = migrations;
    await app.skip(0);
    await Migrating.create("a");
  };
  await assert.rejects(deploy(parent, rebuild, child), /migration 3 has already run as migration 2/);
  await assert.rejects(deploy(parent, child, "DELETE FROM parent"), /migration 3: .*foreign key/);
  await deploy(parent, child, rebuild);
  await deploy(parent); // an older replica
  assert.deepEqual([stored(app, "SELECT id FROM child"), stored(app, "PRAGMA user_version")], [[1], [3]]);
  await assert.rejects(
    inside((a) => a.write((tx) => tx.sql`INSERT INTO child VALUES (2)`)),
    /FOREIGN KEY/,
  );
  stored(app, "DROP VIEW _tenure_version");
  stored(app, "CREATE VIEW _tenure_version AS SELECT 2 AS jobs");
  await assert.rejects(deploy(parent), /format 2/);
});

it("calls methods with their types", async (t) => {
  class Account extends Base {
    greet(guest: { name: string }) {
      return `${this.name} greets ${guest.name}`;
    }
    refuse(): void {
      throw new Error("no");
    }
  }
  const { inside } = await start(t, Account);
  const greeting: string = await inside(() => Account.get("b").greet({ name: "a" }));
  assert.equal(greeting, "b greets a");
  await assert.rejects(Account.get("b").refuse(), new CallError("no", 500, "done"));
  await assert.rejects(Account.get("c").refuse(), { status: 404, outcome: "not-executed" });
  // @ts-expect-error The methods of Tenant are not callable.
  await assert.rejects(Account.get("b").sync(), { status: 501 });
  // @ts-expect-error The argument has the wrong type, and is no JSON.
  assert.throws(() => Account.get("b").greet(new Date()), InvalidError);
});

it("deletes a tenant from outside, in fetch and in a job", async (t) => {
  class Expiring extends Base {
    expire = this.job("expire", 1000, () => Expiring.delete(this.name));
  }
  const { app, request, inside } = await start(t, Expiring);
  await Expiring.delete("b");
  assert.equal((await app.fetch("b")).status, 404);
  assert.equal((await request(() => Expiring.delete("a"))).status, 200);
  assert.equal((await app.fetch("a")).status, 404);
  await Expiring.create("a");
  await inside((a) => a.write((tx) => a.expire.schedule(tx, "", after(day))));
  await app.skip(day);
  assert.equal((await app.fetch("a")).status, 404);
});

it("runs the handlers of a WebSocket in order", async (t) => {
  const events: string[] = [];
  class Room extends Base {
    static admit(request: Request) {
      if (request.url.endsWith("private")) return new Response("no", { status: 401 });
    }
    async webSocketOpen() {
      await delay(100);
      events.push("open");
    }
    async webSocketMessage(socket: Socket, data: string) {
      await delay(JSON.parse(data));
      events.push(data);
      socket.send(data);
    }
    webSocketClose(_: Socket, code: number) {
      events.push(`close ${code} ${this.sockets.size}`);
    }
  }
  const { app, inside } = await start(t, Room);
  await assert.rejects(app.connect("a", "/private"), { status: 401 });
  const client = await app.connect("a");
  await Promise.all([...["50", "1", "{", "2"].map(client.send), app.sleep(1000)]);
  assert.deepEqual(events, ["open", "50", "1", "close 1007 0"]);
  assert.deepEqual([client.received, client.closeCode], [["50", "1"], 1007]);

  const other = await app.connect("a");
  await assert.rejects(
    inside((a) => a.write(() => a.broadcast("early"))),
    /inside read or write/,
  );
  await app.skip(0);
  assert.deepEqual([other.received, other.closeCode], [[], 1012]);
});

it("routes with Hono", async (t) => {
  const router = new Hono<{ Bindings: Tenant }>()
    .put("/items/:id", async (c) => {
      await c.env.write((tx) => tx.sql`INSERT INTO item VALUES (${c.req.param("id")})`);
      return c.body(null, 204);
    })
    .get("/items", async (c) => c.json(await c.env.read((tx) => tx.sql`SELECT id FROM item`)));
  class Routed extends Base {
    async fetch(request: Request) {
      return router.fetch(request, this);
    }
  }
  const { app } = await start(t, Routed);
  assert.equal((await app.fetch("a", "/items/x", { method: "PUT" })).status, 204);
  assert.deepEqual(await (await app.fetch("a", "/items")).json(), [{ id: "x" }]);
  assert.deepEqual(await (await app.fetch("b", "/items")).json(), []);
});
