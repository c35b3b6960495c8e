// The application of the tests that use processes. Its table and its job "remind" are those of the
// Go program in examples/sqlite/reminders.
import { AsyncResource } from "node:async_hooks";
import { once } from "node:events";
import { setTimeout as delay } from "node:timers/promises";
import { Hono } from "hono";
import { CallError, drained, serve, type Socket, Tenant } from "tenure-sdk";

const boom = (): never => {
  throw new Error("boom");
};
const crashes: Record<string, () => unknown> = {
  timer: () => setTimeout(boom),
  rejection: () => void Promise.reject(new Error("boom")),
  microtask: () => queueMicrotask(boom),
  object: () => void Promise.reject(Object.create(null)), // it has no toString
  tick: () => process.nextTick(boom),
};

const spin = (): never => {
  for (;;);
};
const sharedCallback = AsyncResource.bind(() => {});
const blocks: Record<string, (user: User) => unknown> = {
  handler: spin,
  promise: () => delay(1).then(spin),
  timer: () => setTimeout(spin),
  nested: () => (sharedCallback(), spin()),
  sql: (user) => user.read((tx) => tx.sql`WITH r (n) AS (SELECT 1 UNION ALL SELECT n FROM r) SELECT count(*) FROM r`),
  shared: () => (spinInSharedTimer = true),
};
let spinInSharedTimer = false;
setInterval(() => spinInSharedTimer && (console.log("spinning"), spin()), 50).unref();

/** Each of these writes to a response without handling its rejection. */
const writers: Record<string, (to: WritableStream, signal: AbortSignal, user: User) => Promise<unknown>> = {
  pipe: (to) => new ReadableStream().pipeTo(to),
  signal: (_, signal) => delay(1e6, 0, { signal }),
  close: (to, signal) =>
    once(signal, "abort")
      .then(() => delay(10))
      .then(() => to.close()),
  upstream: (to) => new ReadableStream({ pull: () => delay(10).then(boom) }).pipeTo(to),
  defect: (_, signal) => once(signal, "abort").then(boom),
  rollback: (_, signal, user) => once(signal, "abort").then(() => user.write(() => signal.throwIfAborted())),
};

const router = new Hono<{ Bindings: User }>()
  .basePath("/:user")
  .get("/", async (c) => {
    const all = c.req.query("sent") === undefined;
    const rows = await c.env.read((tx) => tx.sql`SELECT text FROM reminder WHERE sent OR ${all}`);
    return c.json(
      rows.map((row) => row.text),
      200,
      { "User-Epoch": c.env.epoch },
    );
  })
  .put("/:text", async (c) => {
    await c.env.add({ text: c.req.param("text"), ms: parseInt(c.req.query("in") ?? "0") });
    return c.body(null, 204, { "User-Epoch": c.env.epoch });
  })
  .delete("/", async (c) => (await User.delete(c.req.query("user") ?? c.env.name), c.text("deleted")))
  .post("/echo", async (c) => {
    c.header("Set-Cookie", "a=1");
    c.header("Set-Cookie", "b=2", { append: true });
    c.header("Tenure-Then", "erase"); // as if copied from another server
    return c.body(await c.req.arrayBuffer());
  })
  .post("/crash/:how", (c) => (crashes[c.req.param("how")]!(), c.text("ok")))
  .post("/tell/:target/:text", async (c) => {
    const { target, text } = c.req.param();
    void c.env.add({ text: `told ${text}`, ms: 1e9 });
    const refused = (error: CallError) => [error.status, error.outcome];
    return c.json(await User.get(target).add({ text, ms: 1e9 }).catch(refused));
  })
  .post("/stream", (c) => {
    const start = async (stream: ReadableStreamDefaultController) => {
      stream.enqueue(Buffer.from("first"));
      await new Promise((resolve) => (c.env.resume = () => resolve(0)));
      void c.env.add({ text: "streamed", ms: 1e9 });
      if (c.req.query("end") === undefined) stream.enqueue(Buffer.from("second"));
      else stream.close();
    };
    return new Response(new ReadableStream({ start, cancel: () => console.log("stream cancelled") }));
  })
  .post("/block/:how", async (c) => (await blocks[c.req.param("how")]!(c.env), c.text("ok")))
  .post("/outside", async (c) => c.json(JSON.parse(await (await fetch(c.req.query("url")!)).text())))
  .post("/url", (c) => c.text(c.req.url))
  .post("/unawaited", (c) => (void c.env.rollBack(), c.text("saved")))
  .post("/unawaited-stream", (c) => {
    const pull = (stream: ReadableStreamDefaultController) => {
      void c.env.rollBack();
      stream.enqueue(Buffer.from("saved"));
      stream.close();
    };
    return new Response(new ReadableStream({ pull }, { highWaterMark: 0 }));
  })
  .post("/awaited-late", (c) => {
    const pull = async (stream: ReadableStreamDefaultController) => {
      const saved = c.env.rollBack();
      stream.enqueue(Buffer.from("saved".repeat(50_000))); // large enough to leave before the connection closes
      await saved;
    };
    return new Response(new ReadableStream({ pull }, { highWaterMark: 0 }));
  })
  .post("/unawaited-call", async (c) => (void c.env.rollBack(), await User.create("b"), c.text("saved")))
  .post("/signal", (c) => {
    c.req.raw.signal.addEventListener("abort", () => console.log("signal aborted"));
    return new Response(new ReadableStream());
  })
  .post("/writer/:how", (c) => {
    const { readable, writable } = new TransformStream();
    void writers[c.req.param("how")]!(writable, c.req.raw.signal, c.env).finally(() => console.log("writer ended"));
    return new Response(readable);
  })
  .post("/gc", async (c) => (gc!(), await delay(10), gc!(), c.text("ok")))
  .post("/bytes/:count", (c) => c.text("x".repeat(Number(c.req.param("count")))))
  .post("/wrong-length", () => new Response("zoë", { headers: { "Content-Length": "3" } }))
  .post("/farewell", (c) => {
    const start = (stream: ReadableStreamDefaultController) =>
      c.env.signal.addEventListener("abort", () => (stream.enqueue(Buffer.from("bye")), stream.close()));
    return new Response(new ReadableStream({ start }));
  })
  .post("/bad-cancel", () => new Response(new ReadableStream({ cancel: () => void crashes.rejection!() })))
  .post("/poll", async (c) => {
    console.log("polling");
    await once(c.req.raw.signal, "abort");
    return c.text("cancelled");
  })
  .post("/resume", (c) => (setTimeout(c.env.resume), c.text("ok")));

router.onError((error) => {
  throw error;
});

class User extends Tenant {
  static migrations = ["CREATE TABLE reminder (text TEXT PRIMARY KEY, sent INTEGER)"];
  static maxBodyBytes = 100_000;
  resume = () => {};

  remind = this.job("remind", 60_000, async (text: string) => {
    console.log(`reminding ${this.name} of ${text}`);
    if (text === "failure") boom();
    await this.write((tx) => tx.sql`UPDATE reminder SET sent = TRUE WHERE text = ${text}`);
    if (text === "expiry") await User.delete(this.name);
  });

  static async admit(request: Request, name: string) {
    if (request.headers.has("Intruder")) return new Response("who are you?", { status: 401 });
    if (request.headers.has("Careless")) crashes.rejection!();
    if (request.method !== "PUT" || new URL(request.url).pathname.split("/").length > 2) return;
    await User.create(name);
    return new Response(null, { status: 204 });
  }

  async add({ text, ms }: { text: string; ms: number }) {
    if (text === "error") boom();
    await this.write((tx) => {
      tx.sql`INSERT OR IGNORE INTO reminder VALUES (${text}, FALSE)`;
      this.remind.schedule(tx, text, new Date(Date.now() + ms), text);
    });
    return this.name;
  }

  async rollBack() {
    await this.write(boom);
  }

  fetch(request: Request): Response | Promise<Response> {
    if (request.url.endsWith("/events"))
      // Hono would drop the body after HEAD
      return new Response(new ReadableStream({ cancel: () => console.log("events cancelled") }));
    return request.url.endsWith("/throw") ? boom() : router.fetch(request, this);
  }

  webSocketAccept(request: Request) {
    if (request.url.endsWith("/private")) return new Response("members only", { status: 403 });
  }

  async webSocketMessage(socket: Socket, data: string) {
    if (data === "unawaited") return (void this.rollBack(), socket.send("saved"));
    if (data === "think") return delay(2000);
    if (data === "history") {
      for (let i = 0; i < 64 && (await drained(socket)); i++) socket.send(new Uint8Array(1 << 20));
      return socket.close();
    }
    if (data === "throw") boom();
    void this.add(JSON.parse(data)); // without await, only the gate holds the frame back
    socket.send("scheduled");
  }
}

if (process.env.EDITED) {
  User.strictMigrations = true;
  User.migrations = User.migrations.map((script) => script + process.env.EDITED);
}
serve(User);
