// Conversions between Node's HTTP server and the web's Request and Response.
import { AsyncResource } from "node:async_hooks";
import type { IncomingMessage, ServerResponse } from "node:http";
import { pipeline } from "node:stream/promises";
import { InvalidError } from "./errors.js";
import type { Ending } from "./handler.js";

export const header = (req: IncomingMessage, name: string): string => String(req.headers[`tenure-${name}`] ?? "");

const clientLeft = () => new DOMException("the client reads no more", "AbortError");

/** toRequest leaves out the headers of the protocol. */
export function toRequest(req: IncomingMessage, init: RequestInit = {}, target = req.url): Request {
  const headers = Object.entries(req.headersDistinct)
    .filter(([name]) => !name.startsWith("tenure-"))
    .flatMap(([name, values = []]) => values.map((value): [string, string] => [name, value]));
  const method = init.method ?? req.method;
  const body = method === "GET" || method === "HEAD" ? null : init.body;
  const scheme = /^https\b/i.test(String(req.headers["x-forwarded-proto"])) ? "https" : "http";
  const url = target?.startsWith("/") ? `${scheme}://${req.headers.host}${target}` : String(target);
  try {
    return new Request(url, { ...init, method, headers, body });
  } catch {
    throw new InvalidError("request", `${method} ${url}`, "valid for the web's Request");
  }
}

/** readBody returns undefined if the body is longer than the limit. */
export async function readBody(req: IncomingMessage, limit: number): Promise<Buffer<ArrayBuffer> | undefined> {
  const chunks: Buffer[] = [];
  let size = 0;
  for await (const chunk of req.iterator({ destroyOnReturn: false })) {
    if ((size += chunk.length) > limit) break;
    chunks.push(chunk);
  }
  req.resume(); // discards the rest, so that the connection can carry another request
  return size > limit ? undefined : Buffer.concat(chunks);
}

/**
 * send writes a response with the given headers of the protocol. It drops those that the response has,
 * which can come from another server. Each piece of the body, and its end, waits for gate.
 */
export async function send(
  res: ServerResponse,
  response: Response,
  orders: Record<string, string | string[]> = {},
  gate?: () => unknown,
  ending: Ending = {},
): Promise<void> {
  const fetched = response.type !== "default"; // fetch has decoded the body
  const head = res.req.method === "HEAD";
  for (const [name, value] of response.headers) {
    const framing =
      name === "transfer-encoding" ||
      (name === "content-length" && (fetched || !head)) || // a wrong one would run into another tenant's response
      (name === "content-encoding" && fetched);
    if (!framing && !name.startsWith("tenure-")) res.appendHeader(name, value);
  }
  res.writeHead(response.status, orders);
  const { body } = response;
  ending.cancelled ||= head;
  if (head) body?.cancel(clientLeft()).catch(() => {}); // Node.js would discard it without backpressure, even an endless one
  if (head || !body) return void res.end();
  // A body that is ready leaves with its headers, so that the host does not take it for a stream.
  // On Node.js 22 and 24, res.cork would put the end of a chunked body before its chunks.
  const { socket } = res;
  socket?.cork();
  res.flushHeaders();
  const flush = setImmediate(() => socket?.uncork());
  const reader = body.getReader();
  const cancel = AsyncResource.bind(
    () => void reader.cancel(res.writableFinished ? undefined : clientLeft()).catch(() => {}),
  ); // it runs the tenant's code
  res.once("close", cancel); // also while it waits for a piece
  // A rollback can fail the stream while a piece that confirms the write waits at the gate.
  reader.closed.catch((error) => (ending.failure = { error }));
  await pipeline(async function* () {
    for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
      await gate?.();
      if (!ending.failure) yield piece.value; // otherwise the next read throws the stream's error
    }
    await gate?.();
    clearImmediate(flush);
  }, res);
}
