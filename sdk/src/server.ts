// The application's side of the host protocol: see docs/guides/host.md.
import { rmSync } from "node:fs";
import { createServer, type IncomingMessage, ServerResponse } from "node:http";
import type { Socket } from "node:net";
import { type WebSocket, WebSocketServer } from "ws";
import { Cell, context, type Exchange, refusalFor, rehearse, setHost } from "./cell.js";
import { connect, jobHeaders } from "./client.js";
import { maxJSONBytes, messageOf } from "./errors.js";
import { header, readBody, send, toRequest } from "./http.js";
import type { Start } from "./jobs.js";
import { Connection } from "./socket.js";
import type { Tenant } from "./tenant.js";

const maxUnsentBytes = 16 << 20; // for each WebSocket
const status = (code: number) => new Response(null, { status: code });
const decoded = (req: IncomingMessage, name: string) => decodeURIComponent(header(req, name));
const reopen = (res: ServerResponse) => send(res, status(409), { "Tenure-Then": "reopen" });

/** serve runs a tenant class under tenure host. It throws unless all migrations succeed on an empty database. */
export function serve(Class: typeof Tenant): void {
  const { TENURE_SOCKET, TENURE_HOST_SOCKET } = process.env;
  if (!TENURE_SOCKET || !TENURE_HOST_SOCKET) {
    throw new Error(
      "TENURE_HOST_SOCKET is not set; run this program with Tenure 0.4 or later: tenure host NAME -- node FILE",
    );
  }
  rehearse(Class);
  setHost(connect(TENURE_HOST_SOCKET));
  containErrors();
  const app = new Server(Class);
  // The host limits the time of requests, and closes idle connections.
  const server = createServer({ requestTimeout: 0, keepAliveTimeout: 0, maxHeaderSize: 1 << 20 }, (req, res) => {
    app.handle(req, res).catch((error) => recover(res, error));
  });
  server.on("upgrade", (req, socket: Socket, head) => {
    const res = new ServerResponse(req); // for a refusal
    res.shouldKeepAlive = false;
    res.assignSocket(socket.on("error", () => {}).on("drain", () => res.emit("drain")));
    res.on("finish", () => socket.destroySoon());
    app.upgrade(req, res, head).catch((error) => recover(res, error));
  });
  rmSync(TENURE_SOCKET, { force: true }); // left by the previous process under node --watch
  server.listen(TENURE_SOCKET);
}

/** containErrors reopens the tenant whose code has failed. Only an error of shared code ends the process. */
function containErrors(): void {
  const contain = (error: unknown) => {
    const origin = context.getStore();
    if (origin?.cell) return origin.cell.fail(error);
    if (origin) return console.error("work that admit started has failed", error);
    console.error("exiting after an error outside any tenant", error);
    process.exit(1);
  };
  process.on("uncaughtException", contain).on("unhandledRejection", contain);
  // Node.js leaves the context of a microtask before it reports the exception. A promise keeps it.
  globalThis.queueMicrotask = (task) => void Promise.resolve().then(() => task());
}

function recover(res: ServerResponse, error: unknown): void {
  if (res.destroyed && Object(error).code) return; // the host has disconnected
  console.error("a request failed", { tenant: decoded(res.req, "tenant"), call: header(res.req, "control") }, error);
  if (res.headersSent) return void res.destroy();
  for (const name of res.getHeaderNames()) res.removeHeader(name);
  // Only admit sends the body of a control call's response to a client.
  const text = ["", "admit"].includes(header(res.req, "control")) ? undefined : messageOf(error);
  send(res, (!text && refusalFor(error)) || new Response(text ?? "internal error\n", { status: 500 })).catch(() => {});
}

class Server {
  readonly #cells = new Map<string, Cell>();
  readonly #webSockets: WebSocketServer;

  constructor(readonly Class: typeof Tenant) {
    this.#webSockets = new WebSocketServer({ noServer: true, clientTracking: false, maxPayload: Class.maxBodyBytes });
  }

  async handle(req: IncomingMessage, res: ServerResponse): Promise<void> {
    const call = header(req, "control");
    const name = decoded(req, "tenant");
    switch (call) {
      case "hello":
        return send(res, status(204), { "Tenure-Protocol": "1", "Tenure-Features": "admit, call, create, keep-alive" });
      case "admit": {
        const request = toRequest(req, { method: header(req, "method") }, header(req, "uri"));
        const refusal = await context.run({}, () => this.Class.admit(request, name));
        if (refusal === undefined) return send(res, status(204));
        if (!refusal?.headers) throw new TypeError("admit must return a Response or nothing");
        return send(res, refusal.status === 204 ? new Response(null, { headers: refusal.headers }) : refusal); // 204 would admit
      }
      case "open":
        return send(
          res,
          status(204),
          jobHeaders(await this.#open(name, header(req, "epoch"), decoded(req, "database"))),
        );
      case "close":
        this.#cells.get(name)?.close();
        this.#cells.delete(name);
        return send(res, status(204));
      case "exists":
      case "erase":
        return send(res, status(204));
    }
    const limit = call ? maxJSONBytes : this.Class.maxBodyBytes;
    const body = await readBody(req, limit);
    if (!body) return send(res, new Response(`the body must have at most ${limit} bytes\n`, { status: 413 }));
    const cell = this.#find(req);
    if (!cell) return reopen(res);
    try {
      await cell.run(() => this.#serve(cell, call, req, body, res));
    } catch (error) {
      if (res.headersSent || !cell.signal.aborted) throw error;
      await reopen(res);
    }
  }

  async #open(name: string, epoch: string, path: string): Promise<Cell> {
    if (!path) throw new Error("the SDK needs a database; remove --no-database");
    const cell = new Cell(name, epoch, path, this.Class.migrations);
    try {
      cell.construct(this.Class);
      await cell.run((tenant) => tenant.open());
      cell.signal.throwIfAborted();
    } catch (error) {
      cell.close();
      throw error;
    }
    this.#cells.set(name, cell);
    return cell;
  }

  #find(req: IncomingMessage): Cell | undefined {
    const cell = this.#cells.get(decoded(req, "tenant"));
    return cell?.epoch === header(req, "epoch") && !cell.signal.aborted ? cell : undefined;
  }

  async #serve(
    cell: Cell,
    call: string,
    req: IncomingMessage,
    body: Buffer<ArrayBuffer>,
    res: ServerResponse,
  ): Promise<void> {
    const exchange: Exchange = {};
    const cancel = new AbortController();
    const abort = () => cell.run(() => cancel.abort()); // a listener that throws belongs to the tenant
    cell.signal.addEventListener("abort", abort);
    res.once("close", () => {
      cell.signal.removeEventListener("abort", abort);
      if (!res.writableFinished) abort();
    });
    let response = status(204);
    if (call === "job") {
      if (!(await cell.job(parseStart(header(req, "job")), cancel.signal, exchange))) response = status(500);
    } else if (call === "call") {
      response = await cell.call(decoded(req, "method"), body.toString());
    } else if (call === "") {
      response = await cell.fetch(toRequest(req, { body: body.length ? body : null, signal: cancel.signal }), exchange);
    } else if (call !== "alarm") {
      response = status(501);
    }
    if (cell.signal.aborted) return reopen(res);
    const starts = call === "alarm" || (call === "job" && !exchange.erase) ? cell.jobs.dispatch() : [];
    const orders = {
      ...jobHeaders(cell),
      "Tenure-Start": starts.map(formatStart),
      ...(exchange.erase && { "Tenure-Then": "erase" }),
    };
    const known = cell.gate; // these headers report its jobs
    await send(res, response, orders, async () => {
      if (cell.gate !== known) await cell.gate;
      cell.signal.throwIfAborted();
    });
  }

  async upgrade(req: IncomingMessage, res: ServerResponse, head: Buffer): Promise<void> {
    if (header(req, "control")) return this.handle(req, res);
    const cell = this.#find(req);
    if (!cell) return reopen(res);
    const request = toRequest(req);
    const refusal = await cell.respond((tenant) => tenant.webSocketAccept(request));
    await cell.gate.catch(() => {});
    if (cell.signal.aborted) return reopen(res);
    if (refusal !== undefined) return send(res, refusal);
    res.detachSocket(req.socket);
    this.#webSockets.handleUpgrade(req, req.socket, head, (ws) => attach(cell, ws, request));
  }
}

function attach(cell: Cell, ws: WebSocket, request: Request): void {
  const close = (code: number, reason?: string) => ws.close(code, reason);
  const send = (data: string | Uint8Array) => (ws.bufferedAmount > maxUnsentBytes ? ws.terminate() : ws.send(data));
  const connection = new Connection(cell, { send, close }, request);
  let unhandled = 0;
  ws.on("error", () => {}); // ws closes the connection with the right code
  ws.on("close", (code) => void connection.closed(code));
  ws.on("message", async (data: Buffer, binary) => {
    if (unhandled++ > 0) ws.pause(); // a fast client waits in its own buffers
    await connection.received(binary ? data : data.toString());
    if (--unhandled === 0) ws.resume();
  });
}

function formatStart(start: Start): string {
  return String(new URLSearchParams(Object.entries(start).map(([field, value]) => [field, String(value)])));
}

function parseStart(query: string): Start {
  const { id, name = "", key = "", attempts, timeout } = Object.fromEntries(new URLSearchParams(query));
  return { id: Number(id), name, key, attempts: Number(attempts), timeout: Number(timeout) };
}
