// The calls to the host: see docs/guides/host.md.
import { Agent, request, type IncomingMessage } from "node:http";
import { text } from "node:stream/consumers";
import type { Cell, Host } from "./cell.js";
import { CallError, InvalidError, messageOf } from "./errors.js";

/** jobHeaders tells the host when to wake a tenant, and whether its jobs fail. */
export function jobHeaders(cell: Cell): Record<string, string> {
  const { alarm, failing } = cell.jobs.report();
  return {
    "Tenure-Alarm": alarm === null ? "none" : new Date(alarm).toISOString(),
    "Tenure-Failing": encodeURIComponent(failing),
  };
}

export function connect(socketPath: string): Host {
  const agent = new Agent({ keepAlive: true });

  async function post(path: string, headers: Record<string, string>, body = ""): Promise<string> {
    let response: IncomingMessage, result: string;
    try {
      response = await new Promise((resolve, reject) => {
        request({ socketPath, agent, path, method: "POST", headers }, resolve).on("error", reject).end(body);
      });
      result = await text(response);
    } catch (error) {
      throw new CallError(`no response from the host: ${messageOf(error)}`, 503, "unknown");
    }
    if (response.statusCode! < 300) return result;
    throw new CallError(
      result.trim(),
      response.statusCode!,
      (response.headers["tenure-outcome"] as CallError["outcome"]) ?? "unknown",
    );
  }

  const identify = (cell: Cell) => ({ "Tenure-Tenant": encodeURIComponent(cell.name), "Tenure-Epoch": cell.epoch });
  const from = (cell?: Cell) => (cell ? { ...identify(cell), ...jobHeaders(cell) } : {});
  const to = (target: string) => {
    if (typeof target !== "string" || /\p{Surrogate}/u.test(target))
      throw new InvalidError("tenant name", String(target), "a Unicode string");
    return { "Tenure-Target": encodeURIComponent(target) };
  };
  return {
    sync: async (cell) => void (await post("/sync", from(cell))),
    call: async (cell, target, method, json) =>
      post("/call", { ...from(cell), ...to(target), "Tenure-Method": encodeURIComponent(method) }, json),
    create: async (cell, target) => void (await post("/create", { ...from(cell), ...to(target) })),
    delete: async (cell, target) => void (await post("/delete", { ...from(cell), ...to(target) })),
    reopen: async (cell, reason) => void (await post("/reopen", identify(cell), reason.slice(0, 1000))),
  };
}
