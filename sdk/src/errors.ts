import { inspect } from "node:util";

/** An InvalidError refuses a value. Nothing has changed. */
export class InvalidError extends Error {
  override name = "InvalidError";

  constructor(field: string, value: string, bound: string) {
    super(`invalid ${field} ${value.slice(0, 80)}: must be ${bound}`);
  }
}

/** A CallError is the failure of a call to a tenant or to the host, such as the sync of a write. */
export class CallError extends Error {
  override name = "CallError";

  constructor(
    message: string,
    /** 404 for no such tenant, 500 if the method threw, 501 for no such method, 409 or 503 if unavailable. */
    readonly status: number,
    /** After "unknown", the call may have taken effect. After "done", it ran and failed. */
    readonly outcome: "not-executed" | "unknown" | "done",
  ) {
    super(message);
  }
}

/** messageOf accepts anything that code can throw. String fails for some objects. */
export function messageOf(error: unknown): string {
  const message = error instanceof Error ? error.message : error;
  return typeof message === "string" ? message : inspect(message);
}

/** logError logs an error with its stack, and with the causes that fetch and other libraries nest in it. */
export function logError(message: string, fields: Record<string, string | number>, error: unknown): void {
  console.error(message, fields, inspect(error, { depth: 4 }));
}

export const maxJSONBytes = 1 << 20;

/** encode returns JSON, and refuses the values that would not come back as they were. */
export function encode(field: string, value: unknown): string {
  const text = JSON.stringify(value ?? null, function (this: Record<string, unknown>, key: string, converted: unknown) {
    const v = this[key];
    const plain =
      typeof v === "object" && (!v || [Object.prototype, Array.prototype, null].includes(Object.getPrototypeOf(v)));
    if (plain || Number.isFinite(v) || ["string", "boolean", "undefined"].includes(typeof v)) return converted;
    const found = typeof v === "number" ? v : Object(v).constructor?.name;
    throw new InvalidError(field, `with ${found} at "${key}"`, "plain JSON data");
  });
  const size = Buffer.byteLength(text);
  if (size >= maxJSONBytes) throw new InvalidError(field, `of ${size} bytes`, "less than 1 MiB of JSON");
  return text;
}

const disconnects = [
  "ECONNRESET",
  "EPIPE",
  "ERR_INVALID_STATE", // of a write to a cancelled ReadableStream
  "ERR_STREAM_PREMATURE_CLOSE",
  "ERR_STREAM_DESTROYED",
  "ERR_STREAM_UNABLE_TO_PIPE",
];

/** isDisconnect recognizes the errors that follow from a closed connection. */
export function isDisconnect(error: unknown): boolean {
  const { code, name } = Object(error) as { code?: string; name?: string };
  return disconnects.includes(String(code)) || name === "AbortError";
}
