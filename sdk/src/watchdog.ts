// This file tells the host which tenant blocks the process, so that the fleet quarantines only that one.
// The main thread keeps the running tenant's name in shared memory, and a second thread serves it.
import { createHook } from "node:async_hooks";
import { rmSync } from "node:fs";
import { Worker } from "node:worker_threads";

const maxNameBytes = 1024;
const shared = new SharedArrayBuffer(4 + maxNameBytes);
const sharedLength = new Int32Array(shared, 0, 1);
const sharedName = Buffer.from(shared, 4);
let running = "";

// The thread's code is a string, so that a bundler cannot separate it from this file.
const threadCode = `
const { shared, path } = require("node:worker_threads").workerData;
require("node:http").createServer((_, res) => {
  const length = Atomics.load(new Int32Array(shared, 0, 1), 0);
  res.writeHead(204, { "Tenure-Tenant": encodeURIComponent(Buffer.from(shared, 4, length).toString()) }).end();
}).listen(path);`;

/** setRunning records whose code runs now, and returns the previous name. It is empty for shared code. */
export function setRunning(name: string): string {
  const previous = running;
  running = name;
  if (name !== previous) Atomics.store(sharedLength, 0, name ? sharedName.write(name) : 0);
  return previous;
}

/** startWatchdog serves the running tenant's name on a Unix socket. current returns it inside a callback. */
export function startWatchdog(path: string, current: () => string): void {
  const report = (error: unknown) => console.error("no watchdog runs, so a tenant that blocks is not named", error);
  try {
    rmSync(path, { force: true }); // left by the previous process after a reload
    const worker = new Worker(threadCode, { eval: true, workerData: { shared, path }, execArgv: [], env: {} });
    worker.on("error", report).unref();
    const outer: string[] = []; // a callback can run inside another
    createHook({
      before: () => void outer.push(setRunning(current())),
      after: () => void setRunning(outer.pop() ?? ""),
    }).enable();
  } catch (error) {
    report(error); // the permission model can forbid threads
  }
}
