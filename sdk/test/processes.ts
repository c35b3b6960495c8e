import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer, type Server, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { WebSocket } from "ws";

export const fixture = new URL("fixture.js", import.meta.url).pathname;

/** setting returns an environment variable that .ci/checks/sdk sets. */
export function setting(name: string): string {
  const value = process.env[name];
  if (!value) throw new Error(`${name} is not set; run .ci/checks/sdk`);
  return value;
}

/** until returns the first truthy result of check, and fails after a minute. */
export async function until<T>(check: () => T | Promise<T>): Promise<NonNullable<T>> {
  for (const end = Date.now() + 60_000; Date.now() < end; await delay(25)) {
    const result = await check();
    if (result) return result;
  }
  throw new Error(`timed out: ${check}`);
}

/** listen returns undefined if the port is in use. */
async function listen(port: number): Promise<Server | undefined> {
  const server = createServer().listen(port, "127.0.0.1").unref();
  try {
    await once(server, "listening");
    return server;
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== "EADDRINUSE") throw error;
    return undefined;
  }
}

/**
 * freePorts returns ports that no outgoing connection can get. As the Go package freeport does, it
 * reserves each against other tests by listening 11,000 ports higher until the process exits.
 */
export async function freePorts(count: number): Promise<number[]> {
  const ports: number[] = [];
  while (ports.length < count) {
    const port = 10_000 + Math.floor(Math.random() * 11_000);
    const server = (await listen(port + 11_000)) && (await listen(port));
    if (!server) continue;
    await once(server.close(), "close");
    ports.push(port);
  }
  return ports;
}

export type Process = { log: string; child: ChildProcess; stop(signal?: NodeJS.Signals): Promise<unknown> };

/** A Bench has a test's directory and processes. It prints their logs unless the test sets passed. */
export class Bench {
  readonly directory = mkdtempSync(join(tmpdir(), "sdk-"));
  readonly #processes: Process[] = [];
  passed = false;

  constructor(t: TestContext) {
    t.after(async () => {
      await Promise.all(this.#processes.map((p) => p.stop("SIGKILL")));
      if (!this.passed) for (const p of this.#processes) console.log(p.child.spawnargs.join(" "), "\n", p.log);
      rmSync(this.directory, { recursive: true, force: true, maxRetries: 5 });
    });
  }

  start(command: string, args: string[], env: NodeJS.ProcessEnv = {}): Process {
    const child = spawn(command, args, {
      cwd: this.directory,
      env: { ...process.env, TMPDIR: this.directory, ...env },
    });
    const exited = once(child, "exit");
    const started: Process = { log: "", child, stop: (signal) => (child.kill(signal), exited) };
    for (const output of [child.stdout, child.stderr]) output.on("data", (data) => (started.log += data));
    this.#processes.push(started);
    return started;
  }
}

export type Client = { ws: WebSocket; raw: Socket; received: string[]; closeCode?: number };

export async function connect(url: string, headers: Record<string, string> = {}): Promise<Client> {
  const client = { ws: new WebSocket(url, { headers }), received: [] as string[] } as Client;
  client.ws.on("upgrade", (response) => (client.raw = response.socket));
  client.ws.on("message", (data) => client.received.push(String(data)));
  client.ws.on("close", (code) => (client.closeCode = code));
  await once(client.ws, "open");
  return client;
}
