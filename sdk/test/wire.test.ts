// These tests connect a real client to a cell, and control only the timer that counts its silence.
import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { it, type TestContext } from "node:test";
import { setImmediate as nextTurn, setTimeout as delay } from "node:timers/promises";
import { format } from "node:util";
import FakeTimers from "@sinonjs/fake-timers";
import { WebSocketServer } from "ws";
import { Cell } from "../src/cell.js";
import { drained } from "../src/socket.js";
import { Tenant } from "../src/tenant.js";
import { tickMs, WebSocketWire } from "../src/wire.js";
import { Bench, connect, until } from "./processes.js";

const mebibyte = new Uint8Array(1 << 20);

class Room extends Tenant {
  webSocketMessage() {
    return new Promise<void>(() => {}); // like a handler that awaits a model
  }
}

async function start(t: TestContext) {
  const log = t.mock.method(console, "error", () => {});
  const clock = FakeTimers.install({ toFake: ["setInterval", "clearInterval"] });
  const { directory } = new Bench(t);
  writeFileSync(join(directory, "db"), "");
  const cell = new Cell("a", "1", join(directory, "db"), Room);
  cell.construct();
  const sockets = new WebSocketServer({ noServer: true });
  const server = createServer().on("upgrade", (req, raw, head) =>
    sockets.handleUpgrade(req, raw, head, (ws) => new WebSocketWire(cell, ws, req.socket, new Request("http://a/"))),
  );
  server.listen(join(directory, "socket"));
  const client = await connect(`ws+unix:${join(directory, "socket")}:/`);
  t.after(async () => {
    const closed = [...sockets.clients].map((ws) => once(ws, "close"));
    for (const ws of [client.ws, ...sockets.clients]) ws.terminate();
    await Promise.all(closed);
    server.close();
    cell.close();
    clock.uninstall();
  });
  const [socket] = cell.sockets;
  /** pass lets seconds pass, and runs each before every tick. */
  async function pass(seconds: number, each: () => unknown = () => {}) {
    for (let ms = 0; ms < seconds * 1000; ms += tickMs) {
      await each();
      await delay(5);
      for (let i = 0; i < 4; i++) await nextTurn(); // a ping and its pong
      clock.tick(tickMs);
    }
    await delay(5);
  }
  const logged = () => log.mock.calls.map((call) => format(...call.arguments)).join("\n");
  return { client, socket: socket!, pass, logged };
}

it("keeps an idle client, also while its handler is busy", async (t) => {
  const { client, pass, logged } = await start(t);
  await pass(200);
  for (const message of ["first", "second", "third"]) client.ws.send(message);
  await pass(200);
  client.ws.ping();
  await once(client.ws, "pong");
  for (let i = 0; i < 2; i++) client.ws.send(mebibyte); // now the SDK reads no more
  await pass(200);
  assert.equal(logged(), "");
});

for (const room of ["idle", "busy", "draining"]) {
  it(`closes a dead client within 90 s: ${room}`, async (t) => {
    const { client, socket, pass, logged } = await start(t);
    client.ws.pause();
    if (room === "draining") for (let i = 0; i < 4; i++) socket.send(mebibyte);
    const waiting = room === "draining" && drained(socket);
    await pass(50, () => room === "busy" && socket.send("news"));
    assert.equal(logged(), "");
    await pass(40, () => room === "busy" && socket.send("news"));
    assert.match(logged(), /not responded to pings/);
    await until(async () => !(await drained(socket)));
    assert.equal(await waiting, false);
  });
}

it("keeps a client that reads one large message for minutes", async (t) => {
  const { client, socket, pass, logged } = await start(t);
  client.ws.pause();
  socket.send(new Uint8Array(24 << 20));
  await pass(300, async () => {
    for (let i = 0; i < 4; i++) {
      client.ws.resume();
      await once(client.raw, "data");
      client.ws.pause();
    }
  });
  assert.deepEqual([client.received.length, logged()], [0, ""]);
  client.ws.resume();
  await until(() => client.received.length);
});

it("allows one burst of any size, and then 16 MiB", async (t) => {
  const { client, socket, logged } = await start(t);
  client.ws.pause();
  for (let i = 0; i < 24; i++) socket.send(mebibyte);
  for (let i = 0; i < 20; i++) {
    await delay(1);
    await nextTurn();
    if (i === 14) assert.equal(logged(), "");
    socket.send(mebibyte);
  }
  assert.match(logged(), /more than 16 MiB behind/);
});
