import { setImmediate as nextTurn } from "node:timers/promises";
import { type Cell, context } from "./cell.js";
import { Handler } from "./handler.js";
import type { Tenant } from "./tenant.js";

/** A Socket is a client's WebSocket. A frame leaves once the writes before it are durable. */
export interface Socket {
  /** The request that opened it. */
  readonly request: Request;
  /** send does nothing once the socket has closed. Call drained between the parts of a long history. */
  send(data: string | Uint8Array): void;
  /** close follows the frames that were sent. No further message reaches the handler. */
  close(code?: number, reason?: string): void;
}

/** drained waits until at most 1 MiB is unsent to a client. It returns false if the socket has closed. */
export function drained(socket: Socket): Promise<boolean> {
  return socket instanceof Connection ? socket.drained() : Promise.resolve(true);
}

/** A Wire is the other end of a Connection. */
export interface Wire {
  send(data: string | Uint8Array): void;
  /** drained returns false once the client has gone. */
  drained(): Promise<boolean>;
  /** close follows the unsent frames. abort does not wait for them. */
  close(code: number, reason?: string): void;
  abort(code: number): void;
  /** busy reports a running handler, until its result is called. */
  busy?(): () => void;
}

const maxReasonBytes = 123; // of a close frame

/** A Connection orders a WebSocket's events, and holds its frames at the tenant's gate. */
export class Connection implements Socket {
  readonly #cell: Cell;
  readonly #wire: Wire;
  #events = Promise.resolve();
  #refusing = false;

  constructor(
    cell: Cell,
    wire: Wire,
    readonly request: Request,
  ) {
    this.#cell = cell;
    this.#wire = wire;
    cell.sockets.add(this);
    void this.#handle((tenant) => tenant.webSocketOpen(this));
  }

  send(data: string | Uint8Array): void {
    if (typeof data !== "string" && !(data instanceof Uint8Array))
      throw new TypeError("send takes a string or a Uint8Array");
    const frame = typeof data === "string" ? data : new Uint8Array(data); // the caller may reuse its buffer
    const withdrawn = context.getStore()?.handler?.mark();
    this.#atGate("send", () => {
      if (!withdrawn?.()) this.#wire.send(frame);
    });
  }

  close(code = 1000, reason = ""): void {
    const withdrawn = context.getStore()?.handler?.mark();
    this.#atGate("close", () => (withdrawn?.() ? this.#wire.close(1011) : this.#wire.close(code, reason)));
    this.#refusing = true;
    this.#cell.sockets.delete(this);
  }

  async drained(): Promise<boolean> {
    await this.#cell.gate.catch(() => {}); // a failure closes the socket
    await nextTurn(); // a loop of sends must not starve other tenants, or miss a disconnect
    return this.#cell.sockets.has(this) && this.#wire.drained();
  }

  /** abort asks the client to reconnect, because the tenant closes. */
  abort(): void {
    this.#cell.sockets.delete(this);
    this.#wire.abort(1012);
  }

  /** received resolves when the handler has finished. */
  received(data: string | Uint8Array): Promise<void> {
    return this.#handle((tenant) => (this.#refusing ? undefined : tenant.webSocketMessage(this, data)), data);
  }

  closed(code: number): Promise<void> {
    this.#cell.sockets.delete(this);
    return this.#handle((tenant) => tenant.webSocketClose(this, code));
  }

  /** logClose reports a disconnection that neither the client nor the app has asked for. */
  logClose(reason: string): void {
    console.error("closing a WebSocket", { tenant: this.#cell.name, path: new URL(this.request.url).pathname, reason });
  }

  #atGate(operation: string, send: () => void): void {
    if (this.#cell.signal.aborted) return;
    this.#cell.check(operation);
    if (this.#refusing) return;
    this.#cell.gate
      .then(() => (this.#cell.signal.aborted ? this.abort() : send()))
      .catch((error) => {
        this.#cell.fail(error);
        this.abort();
      });
  }

  #handle(event: (tenant: Tenant) => void | Promise<void>, message?: string | Uint8Array): Promise<void> {
    return (this.#events = this.#events.then(async () => {
      if (this.#cell.signal.aborted) return;
      const work = async (tenant: Tenant) => void (await event(tenant));
      const done = this.#wire.busy?.();
      const refusal = await this.#cell.respond(work, new Handler(this.request, message));
      done?.();
      if (refusal) await this.#refuse(refusal);
    }));
  }

  /** refuse closes the socket after an exception, with the start of the response's text as the reason. */
  async #refuse(refusal: Response): Promise<void> {
    const text = (await refusal.text().catch(() => "")).trim();
    const { read } = new TextEncoder().encodeInto(text, new Uint8Array(maxReasonBytes));
    const code = refusal.status === 400 ? 1007 : refusal.status >= 401 && refusal.status < 500 ? 1008 : 1011;
    if (this.#cell.sockets.has(this)) this.logClose(`its handler failed (close code ${code})`);
    this.close(code, text.slice(0, read));
  }
}
