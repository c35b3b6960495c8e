import { existsSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import FakeTimers from "@sinonjs/fake-timers";
import { Cell, context, type Exchange, type Host, setHost } from "./cell.js";
import { rehearse } from "./database.js";
import { CallError } from "./errors.js";
import { Handler } from "./handler.js";
import type { Start } from "./jobs.js";
import { Connection } from "./socket.js";
import type { Tenant } from "./tenant.js";

/** A TestSocket is a client's end of a WebSocket. send and close resolve when the handler has finished. */
export interface TestSocket {
  readonly received: (string | Uint8Array)[];
  /** The code with which the tenant has closed it. */
  closeCode?: number;
  send(data: string | Uint8Array): Promise<void>;
  close(code?: number): Promise<void>;
}

/** A TestApp runs a tenant class with real SQLite, without a host, and in virtual time. */
export interface TestApp {
  /** fetch sends a request through admit to a tenant. */
  fetch(tenant: string, path?: string, init?: RequestInit): Promise<Response>;
  /** connect opens a WebSocket. It fails with the status of a refusal. */
  connect(tenant: string, path?: string, init?: RequestInit): Promise<TestSocket>;
  /** sleep lets time pass. Timers fire, and jobs run as they become due. */
  sleep(ms: number): Promise<void>;
  /** skip closes all tenants, as a move would, and then sleeps. Idle time costs nothing. */
  skip(ms: number): Promise<void>;
  /** path returns the name of a tenant's database file. A database that is copied there makes the tenant exist. */
  path(tenant: string): string;
  /** close deletes the data and restores the real clock. */
  close(): void;
}

/** test starts an app without tenants. Date and the timers are virtual until it is closed, and start in 2000. */
export function test(Class: typeof Tenant): TestApp {
  rehearse(Class);
  const cells = new Map<string, Promise<Cell>>();
  const live = new Set<Cell>();
  const alarms = new Map<string, ReturnType<typeof setTimeout>>();
  let epoch = 0;
  const path = (name: string) => join(directory, `${encodeURIComponent(name)}.db`);

  function open(name: string): Promise<Cell> {
    if (!existsSync(path(name))) return Promise.reject(new CallError(`no tenant ${name}`, 404, "not-executed"));
    if (!cells.has(name)) {
      const cell = new Cell(name, String(++epoch), path(name), Class);
      live.add(cell);
      cell.signal.addEventListener("abort", () => live.delete(cell) && cells.delete(name));
      const opening = (async () => cell.construct())().then(() => cell.run((tenant) => tenant.open()));
      cells.set(
        name,
        opening.then(
          () => arm(cell),
          (error) => (cell.close(), Promise.reject(error)),
        ),
      );
    }
    return cells.get(name)!;
  }

  function arm(cell: Cell): Cell {
    if (cell.signal.aborted) return cell;
    const { alarm } = cell.jobs.report();
    const ring = async () => dispatch(await open(cell.name));
    clearTimeout(alarms.get(cell.name));
    if (alarm !== null) alarms.set(cell.name, setTimeout(ring, Math.min(Math.max(alarm - Date.now(), 0), 2 ** 31 - 1)));
    return cell;
  }

  function dispatch(cell: Cell): void {
    for (const start of cell.jobs.dispatch()) attempt(cell, start).catch((error) => cell.fail(error));
    arm(cell);
  }

  async function attempt(cell: Cell, start: Start): Promise<void> {
    const exchange: Exchange = {};
    const timer = setTimeout(() => cell.fail(new Error(`job ${start.name} ignored its timeout`)), start.timeout);
    await cell.job(start, cell.signal, exchange).finally(() => clearTimeout(timer));
    return exchange.erase ? host.delete(undefined, cell.name) : dispatch(cell);
  }

  const host: Host = {
    sync: async (cell) => void arm(cell),
    reopen: async () => {},
    async call(_, target, method, json) {
      const response = await (await open(target)).call(method, json);
      if (response.ok) return response.text();
      throw new CallError(await response.text(), response.status, response.status === 500 ? "done" : "not-executed");
    },
    async create(_, target) {
      writeFileSync(path(target), "", { flag: "a" });
      await open(target);
    },
    async delete(_, target) {
      for (const cell of live) if (cell.name === target) cell.close();
      clearTimeout(alarms.get(target));
      rmSync(path(target), { force: true });
    },
  };

  async function enter(name: string, request: Request): Promise<Cell | Response> {
    const { url, method, headers } = request;
    const refusal = await context.exit(() => Class.admit(new Request(url, { method, headers }), name));
    return refusal ?? (existsSync(path(name)) ? open(name) : new Response("no such tenant\n", { status: 404 }));
  }

  /** reopenAfter treats an unhandled rejection as serve does, and leaves reporting it to the test runner. */
  function reopenAfter(error: unknown): void {
    context.getStore()?.cell?.fail(error);
    if (process.listenerCount("unhandledRejection") === 1) throw error;
  }

  setHost(host);
  process.on("unhandledRejection", reopenAfter);
  const directory = mkdtempSync(join(tmpdir(), "tenure-test-"));
  const clock = FakeTimers.install({
    now: Date.UTC(2000, 0),
    toFake: ["Date", "setTimeout", "clearTimeout", "setInterval", "clearInterval"],
  });
  const sleep = async (ms: number) => void (await clock.tickAsync(ms));
  const closeAll = () => live.forEach((cell) => cell.close());
  return {
    path,
    sleep,
    skip: (ms) => (closeAll(), sleep(ms)),
    async fetch(name, target = "/", init) {
      const request = new Request(new URL(target, "http://localhost"), init);
      const body = new Uint8Array(request.body ? await request.clone().arrayBuffer() : []);
      const cell = await enter(name, request);
      if (!(cell instanceof Cell)) return cell;
      const exchange: Exchange = {};
      const response = await cell.fetch(request, body, exchange);
      if (cell.signal.aborted) return new Response("the tenant is reopening\n", { status: 503 });
      if (exchange.erase) await host.delete(undefined, name);
      return response;
    },
    async connect(name, target = "/", init) {
      const request = new Request(new URL(target, "http://localhost"), init);
      request.headers.set("Upgrade", "websocket");
      const cell = await enter(name, request);
      const accept = (tenant: Tenant) => tenant.webSocketAccept(request);
      const refusal = cell instanceof Cell ? await cell.respond(accept, new Handler(request)) : cell;
      if (refusal) throw new CallError(await refusal.text(), refusal.status, "not-executed");
      const client: TestSocket = {
        received: [],
        send: (data) => connection.received(data).then(() => sleep(0)),
        close: (code = 1000) => (hangUp(code), sleep(0)),
      };
      const hangUp = (code: number) => {
        if (!client.closeCode) void connection.closed((client.closeCode = code));
      };
      const connection: Connection = new Connection(
        cell as Cell,
        {
          send: (data) => client.closeCode ?? client.received.push(data),
          drained: async () => !client.closeCode,
          close: hangUp,
          abort: hangUp,
        },
        request,
      );
      await sleep(0);
      return client;
    },
    close() {
      closeAll();
      clock.uninstall();
      process.off("unhandledRejection", reopenAfter);
      setHost(undefined);
      rmSync(directory, { recursive: true });
    },
  };
}
