// These tests show which errors stay in their request, and what the client and the log get.
import assert from "node:assert/strict";
import { it } from "node:test";
import { InvalidError, type Socket, type Tenant } from "tenure-sdk";
import { after, Base, start, stored } from "./virtual.js";

const failure = () => new Error("the model is busy", { cause: new Error("status 429") });
const rollBack = (tenant: Tenant) => tenant.write((tx) => tx.sql`INSERT INTO _tenure_jobs (id) VALUES (1)`);

it("keeps an exception in its request or socket if onError responds", async (t) => {
  class Contained extends Base {
    static onError(error: unknown, request: Request, name: string) {
      if (error instanceof RangeError) return;
      if (error instanceof URIError) throw new Error("a defect in onError");
      return new Response(`${name} ${request.method} ${"é".repeat(100)}`, { status: 502 });
    }
    webSocketMessage() {
      throw failure();
    }
  }
  const { app, request, inside, logged } = await start(t, Contained);
  const first = await inside((a) => a);
  const [failing, bystander] = [await app.connect("a"), await app.connect("a")];
  const response = await request(() => Promise.reject(failure()));
  assert.deepEqual([response.status, (await response.text()).slice(0, 7)], [502, "a GET é"]);
  assert.match(logged(), /errors\.test\.js:\d+[^]*status 429/);
  await failing.send("x");
  assert.deepEqual([failing.closeCode, bystander.closeCode], [1011, undefined]);
  assert.match(logged(), /closing a WebSocket[^]*its handler failed/);
  assert.equal((await request(() => Promise.reject(new InvalidError("a", "b", "c")))).status, 400);
  assert.equal(await inside((a) => a), first);

  for (const error of [new RangeError(), new URIError()]) {
    assert.equal((await request(() => Promise.reject(error))).status, 503);
  }
  assert.equal(bystander.closeCode, 1012);
  assert.match(logged(), /closing WebSockets[^]*reopens after an error[^]*a defect in onError/);
});

it("logs the stack and the cause of a job and of a method", async (t) => {
  class Failing extends Base {
    bad = this.job("bad", 1000, () => Promise.reject(failure()));
    refuse() {
      throw failure();
    }
  }
  const { app, inside, logged } = await start(t, Failing);
  await assert.rejects(Failing.get("a").refuse());
  assert.match(logged(), /a method failed[^]*errors\.test\.js:\d+[^]*status 429/);
  await inside((a) => a.write((tx) => a.bad.schedule(tx, "", after(0))));
  await app.sleep(10);
  assert.match(logged(), /a job failed[^]*errors\.test\.js:\d+[^]*status 429/);
});

it("tells the client's bad JSON from that of an outside service", async (t) => {
  const parsers: Record<string, (request: Request) => Promise<unknown>> = {
    "/json": (request) => request.json(),
    "/text": async (request) => JSON.parse(await request.text()),
    "/form": (request) => request.formData(),
    "/query": async (request) => JSON.parse(new URL(request.url).searchParams.get("q")!),
    "/outside": () => new Response("<secret>").json(),
    "/gateway": () => new Response("502 Bad Gateway").json(),
    "/stored": async () => JSON.parse("<secret>"),
  };
  class Parsing extends Base {
    async fetch(request: Request) {
      const parse = parsers[new URL(request.url).pathname];
      return parse ? Response.json(await parse(request)) : super.fetch(request);
    }
  }
  const { app, inside } = await start(t, Parsing);
  const first = await inside((a) => a);
  const cases: [string, string | undefined, number, RegExp][] = [
    ["/json", "<mine>", 400, /<mine>/],
    ["/json", undefined, 400, /JSON/],
    ["/text", "<mine>", 400, /<mine>/],
    ["/form", "{}", 400, /form/i],
    ['/query?q={"a":<mine>}', "{}", 400, /<mine>/],
    ["/gateway?ip=10.0.0.1", "{}", 500, /^internal error\n$/],
    ["/outside", "<mine>", 500, /^internal error\n$/],
    ["/stored", "{}", 400, /^invalid syntax\n$/],
  ];
  for (const [path, body, status, text] of cases) {
    const response = await app.fetch("a", path, { method: "POST", body });
    assert.equal(response.status, status, path);
    assert.match(await response.text(), text, path);
  }
  assert.equal(await inside((a) => a), first);
});

it("withdraws what follows a rollback, unless the handler catches it", async (t) => {
  class Saving extends Base {
    async webSocketMessage(socket: Socket, data: string) {
      socket.send("before");
      const write = rollBack(this);
      socket.send("saved");
      const creation = Saving.create(data).catch(() => {});
      try {
        await write;
      } catch (error) {
        socket.send("failed");
        if (data === "uncaught") throw error;
      }
      await creation;
    }
  }
  const { app } = await start(t, Saving);
  const client = await app.connect("a");
  await client.send("caught");
  await client.send("uncaught");
  assert.deepEqual([client.received, client.closeCode], [["before", "saved", "failed", "before", "failed"], 1007]);
  assert.equal((await app.fetch("uncaught")).status, 404);
  assert.notEqual((await app.fetch("caught")).status, 404);
});

it("keeps a job whose write has rolled back unhandled", async (t) => {
  const runner = process.listeners("unhandledRejection"); // they would fail the test
  process.removeAllListeners("unhandledRejection").on("unhandledRejection", () => {});
  t.after(() => {
    process.removeAllListeners("unhandledRejection");
    for (const listener of runner) process.on("unhandledRejection", listener);
  });
  class Careless extends Base {
    save = this.job("save", 1000, () => void rollBack(this));
  }
  const { app, request, inside } = await start(t, Careless);
  assert.equal((await request((a) => void rollBack(a))).status, 503);
  await inside((a) => a.write((tx) => a.save.schedule(tx, "", after(0))));
  await app.sleep(10);
  await app.sleep(10);
  assert.deepEqual(stored(app, "SELECT name FROM _tenure_jobs"), ["save"]);
});
