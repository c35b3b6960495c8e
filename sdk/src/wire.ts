// This file connects a WebSocket of package ws to a Connection, and limits slow and dead clients.
import type { Socket as NetSocket } from "node:net";
import type { WebSocket } from "ws";
import type { Cell } from "./cell.js";
import { Connection, type Wire } from "./socket.js";

const maxBehindBytes = 16 << 20; // that a client can fall behind, not counting one burst of sends
const drainedBytes = 1 << 20; // drained waits while more than this is unsent
const maxUnhandledBytes = 1 << 20; // of received messages; a faster client waits in its own buffers
const messageOverhead = 1 << 10; // makes short messages count towards maxUnhandledBytes

// A ping waits behind the data before it. Pings within the data let a slow reader show that it lives.
const pingEveryBytes = 256 << 10;

// Silence is counted in ticks, so that a pause of this process does not count against a client.
export const tickMs = 10_000;
const pingAtTick = 2;
const deadAtTick = 7;

const busyEveryMs = 500; // shorter than any useful --socket-idle

/** A WebSocketWire is the Wire to a real client. */
export class WebSocketWire implements Wire {
  readonly #ws: WebSocket;
  readonly #socket: NetSocket;
  readonly #connection: Connection;

  #unsent = 0; // bytes that the kernel has not taken yet
  #unsentLarge = 0; // messages among them that are longer than pingEveryBytes
  #burst = 0; // bytes sent in this turn of the event loop, while the client was behind
  #largestBurst = 0; // since the client last caught up
  #sincePing = 0;
  #waiting: (() => void)[] = []; // until nothing is unsent

  #unhandled = 0;
  #silentTicks = 0;
  #lastQueueSize = 0;

  constructor(cell: Cell, ws: WebSocket, socket: NetSocket, request: Request) {
    this.#ws = ws;
    this.#socket = socket;
    this.#connection = new Connection(cell, this, request);
    const ticker = setInterval(() => this.#tick(), tickMs);
    socket.on("data", () => (this.#silentTicks = 0));
    ws.on("message", (data: Buffer, binary) => void this.#receive(data, binary));
    ws.on("error", (error) => this.#connection.logClose(error.message)); // ws closes it with the right code
    ws.on("close", (code) => {
      clearInterval(ticker);
      void this.#connection.closed(code);
      this.#wake();
    });
  }

  send(data: string | Uint8Array): void {
    if (this.#ws.readyState !== this.#ws.OPEN) return;
    const size = Buffer.byteLength(data);
    const large = size > pingEveryBytes ? 1 : 0;
    this.#unsent += size;
    this.#unsentLarge += large;
    this.#ws.send(data, () => {
      this.#unsent -= size;
      this.#unsentLarge -= large;
      if (this.#unsent === 0) this.#wake();
    });
    this.#sincePing += size;
    if (this.#sincePing >= pingEveryBytes) this.#ping();
    if (this.#unsent <= drainedBytes) return;
    if (this.#burst === 0) setImmediate(() => this.#endBurst());
    this.#burst += size;
  }

  async drained(): Promise<boolean> {
    if (this.#unsent > drainedBytes) await new Promise<void>((resolve) => this.#waiting.push(resolve));
    return this.#ws.readyState === this.#ws.OPEN && !this.#socket.destroyed;
  }

  /** busy tells the host that the socket is not idle. Clients ignore a pong that they have not asked for. */
  busy(): () => void {
    const timer = setInterval(() => {
      if (this.#ws.readyState === this.#ws.OPEN) this.#ws.pong("busy");
      else clearInterval(timer);
    }, busyEveryMs);
    return () => clearInterval(timer);
  }

  /** close waits for unsent frames, because ws would give them only 30 s. */
  close(code: number, reason?: string): void {
    if (this.#unsent > 0) this.#waiting.push(() => this.#ws.close(code, reason));
    else this.#ws.close(code, reason);
  }

  abort(code: number): void {
    this.#ws.close(code);
    this.#wake();
  }

  #wake(): void {
    this.#largestBurst = 0;
    for (const resume of this.#waiting.splice(0)) resume();
  }

  #endBurst(): void {
    this.#largestBurst = Math.max(this.#largestBurst, this.#burst);
    this.#burst = 0;
    if (this.#unsent - this.#largestBurst > maxBehindBytes)
      this.#drop("the client is more than 16 MiB behind; await drained(socket) between sends");
  }

  async #receive(data: Buffer, binary: boolean): Promise<void> {
    const size = data.length + messageOverhead;
    this.#unhandled += size;
    if (this.#unhandled > Math.max(size, maxUnhandledBytes)) this.#ws.pause();
    await this.#connection.received(binary ? data : data.toString());
    this.#unhandled -= size;
    if (this.#unhandled <= maxUnhandledBytes && this.#ws.isPaused) this.#ws.resume();
  }

  #tick(): void {
    this.#silentTicks = this.#mayLive() ? 0 : this.#silentTicks + 1;
    if (this.#silentTicks === pingAtTick || this.#ws.isPaused) this.#ping();
    if (this.#silentTicks === deadAtTick) this.#drop("the client has not responded to pings for a minute");
  }

  /** mayLive covers the times at which no pong can arrive: during a large message, and while nothing is read. */
  #mayLive(): boolean {
    // Node.js has no public measure of a write's progress.
    const queueSize = (this.#socket as { _handle?: { writeQueueSize?: number } })._handle?.writeQueueSize ?? 0;
    const progressed = queueSize !== this.#lastQueueSize;
    this.#lastQueueSize = queueSize;
    if (this.#ws.isPaused) return progressed || this.#unsent === 0;
    return progressed && this.#unsentLarge > 0;
  }

  #ping(): void {
    this.#sincePing = 0;
    if (this.#ws.readyState === this.#ws.OPEN) this.#ws.ping();
  }

  #drop(reason: string): void {
    if (this.#ws.readyState === this.#ws.OPEN) this.#connection.logClose(reason);
    this.#ws.terminate();
  }
}
