import { AsyncLocalStorage } from "node:async_hooks";
import { setMaxListeners } from "node:events";
import { Database, type Tx } from "./database.js";
import { CallError, encode, InvalidError, messageOf } from "./errors.js";
import { Jobs, type Start } from "./jobs.js";
import type { Connection } from "./socket.js";
import type { Tenant } from "./tenant.js";

/** A Host is tenure host, or its stand-in in a test. Each call but reopen first syncs the caller. */
export interface Host {
  sync(caller: Cell): Promise<void>;
  call(caller: Cell | undefined, target: string, method: string, json: string): Promise<string>;
  create(caller: Cell | undefined, target: string): Promise<void>;
  delete(caller: Cell | undefined, target: string): Promise<void>;
  reopen(caller: Cell, reason: string): Promise<void>;
}

/** An Exchange is a request or a job, whose response can ask the host to erase the tenant. */
export type Exchange = { erase?: boolean; ended?: boolean };

/** context follows a tenant's code into its promises and timers. In admit, it has no cell. */
export const context = new AsyncLocalStorage<{ cell?: Cell; request?: Exchange }>();

let current: Host | undefined;

export function host(): Host {
  if (!current) throw new Error("the app is not running; start it with serve or test");
  return current;
}

export function setHost(next: Host | undefined): void {
  if (current && next) throw new Error("a process runs one app at a time; call serve once, or close the previous test");
  current = next;
}

/** A Cell is one tenure of a tenant. After it has stopped, its code can neither write nor send. */
export class Cell {
  readonly #db: Database;
  readonly #stop = new AbortController();
  readonly signal = this.#stop.signal;
  readonly jobs: Jobs;
  readonly sockets = new Set<Connection>();
  tenant?: Tenant;
  /** gate resolves once the host knows of every scheduled job. The host's own gate covers the commits. */
  gate = Promise.resolve();
  #synced?: Promise<void>; // the last sync; each starts after the previous one has succeeded
  #waiting = false; // the last sync has not started, so it covers a new commit

  constructor(
    readonly name: string,
    readonly epoch: string,
    path: string,
    migrations: readonly string[],
  ) {
    setMaxListeners(0, this.signal);
    this.#db = new Database(path, migrations);
    this.jobs = new Jobs(this.#db, () => (this.gate = this.sync()));
  }

  /** construct makes the instance. The caller must close the cell after an error. */
  construct(Class: typeof Tenant): Tenant {
    return (this.tenant = this.run(() => new Class()));
  }

  run<T>(work: (tenant: Tenant) => T, request?: Exchange): T {
    return context.run({ cell: this, request }, work, this.tenant!);
  }

  /** check throws synchronously, so that a transaction around the operation rolls back. */
  check(operation: string): void {
    this.signal.throwIfAborted();
    if (this.#db.inTransaction)
      throw new Error(`${operation} inside read or write is refused, because a rollback could not undo it`);
  }

  /** transact resolves in the order of the transactions. Even an error waits, as it can reveal a commit. */
  transact<T>(mode: "read" | "write", work: (tx: Tx) => T): Promise<T> {
    this.check(mode);
    const durable = mode === "write" ? this.sync() : (this.#synced ?? this.sync());
    try {
      const result = this.#db.transact(mode, work);
      return durable.then(() => result);
    } catch (error) {
      return durable.then(() => Promise.reject(error));
    }
  }

  /** sync starts after the running transaction at the earliest. Concurrent writes share one. */
  sync(): Promise<void> {
    if (!this.#waiting) {
      this.#waiting = true;
      this.#synced = (this.#synced ?? Promise.resolve()).then(() => {
        this.#waiting = false;
        this.signal.throwIfAborted();
        return host().sync(this);
      });
      this.#synced.catch((error) => this.fail(error));
    }
    return this.#synced!;
  }

  /** respond runs fetch or webSocketAccept, and turns an exception into a response. */
  async respond<T extends Response | void>(
    work: (tenant: Tenant) => T | Promise<T>,
    request?: Exchange,
  ): Promise<T | Response> {
    try {
      return await this.run(work, request);
    } catch (error) {
      if (request) request.erase = false;
      return this.blame(error);
    } finally {
      if (request) request.ended = true;
    }
  }

  fetch(request: Request, exchange: Exchange): Promise<Response> {
    return this.respond(async (tenant) => {
      const response = await tenant.fetch(request);
      if (!response?.headers || response.bodyUsed)
        throw new TypeError("fetch must return a Response with an unread body");
      return response;
    }, exchange);
  }

  /** call runs a method that the tenant's class adds. Its exception is the caller's to handle. */
  async call(name: string, json: string): Promise<Response> {
    const method: unknown = Reflect.get(this.tenant!, name);
    let base = Object.getPrototypeOf(this.tenant);
    while (Object.getPrototypeOf(base) !== Object.prototype) base = Object.getPrototypeOf(base);
    if (typeof method !== "function" || name in base) return new Response(`no method ${name}`, { status: 501 });
    try {
      return new Response(
        encode("result", await this.run((tenant) => method.call(tenant, JSON.parse(json) ?? undefined))),
      );
    } catch (error) {
      return new Response(messageOf(error), { status: 500 });
    }
  }

  /** job makes one attempt, and reports whether it has succeeded. */
  async job(start: Start, cancelled: AbortSignal, exchange: Exchange): Promise<boolean> {
    const failure = await this.run(
      () =>
        this.jobs.attempt(
          start,
          cancelled,
          () => this.sync(),
          () => !!exchange.erase,
        ),
      exchange,
    );
    exchange.ended = true;
    if (failure === undefined) return true;
    exchange.erase = false;
    console.error("a job failed", {
      tenant: this.name,
      job: start.name,
      key: start.key,
      attempt: start.attempts + 1,
      error: failure,
    });
    return false;
  }

  /** blame reopens the tenant after an exception, unless bad input or another tenant has caused it. */
  blame(error: unknown): Response {
    const refusal = refusalFor(error);
    if (!refusal) this.fail(error);
    else if (!this.signal.aborted) console.error("a request failed", { tenant: this.name, error: messageOf(error) });
    return refusal ?? new Response("internal error\n", { status: 500 });
  }

  /** fail stops the tenant, whose memory may be inconsistent, and asks the host for a new instance. */
  fail(error: unknown): void {
    if (this.signal.aborted) {
      if (!(error instanceof CallError)) console.error("code of a closed tenant failed", { tenant: this.name }, error);
      return;
    }
    console.error("reopening a tenant after an error", { tenant: this.name }, error);
    this.close();
    host()
      .reopen(this, messageOf(error))
      .catch(() => {}); // the response to the next request asks again
  }

  close(): void {
    this.#db.close();
    for (const socket of this.sockets) socket.abort();
    this.run(() => this.#stop.abort(new CallError(`tenant ${this.name} has closed`, 409, "unknown")));
  }
}

/** refusalFor returns the response to an exception that does not indicate a defect. */
export function refusalFor(error: unknown): Response | undefined {
  const refuse = (status: number, text: string) =>
    new Response(`${text}\n`, { status, headers: status === 503 ? { "Retry-After": "1" } : {} });
  if (error instanceof InvalidError || error instanceof SyntaxError) return refuse(400, error.message);
  if (String(Object(error).code).startsWith("SQLITE_CONSTRAINT"))
    return refuse(400, "the request violates a constraint");
  if (!(error instanceof CallError)) return;
  if (error.status === 400) return refuse(400, "invalid tenant name or argument");
  if (error.status === 404) return refuse(404, "no such tenant");
  return error.outcome === "done" ? refuse(500, "a call failed") : refuse(503, "unavailable; repeat the request");
}

/** rehearse migrates an empty database, so that a broken version stops before it takes any tenant. */
export function rehearse(Class: typeof Tenant): void {
  new Database(":memory:", Class.migrations).close();
}
