// This file decides whether an exception is the fault of the client, of another tenant or of the app.
import { CallError, InvalidError, isDisconnect } from "./errors.js";

/** A Rollback is pending until its write's promise rejects, and uncaught if the handler then throws its error. */
type Rollback = { error: unknown; pending: boolean; uncaught: boolean };

/** An Ending says why a response is incomplete: the client reads no more, or its body has failed. */
export type Ending = { cancelled?: boolean; failure?: { error: unknown } };

/** A Handler is one run of a request's handler, a WebSocket's handler, a method, a job or admit. */
export class Handler {
  /** calledOut is true once its code has sent an HTTP request to another service. */
  calledOut = false;
  /** inputErrors has the errors with which the request's json and formData have failed. */
  readonly inputErrors = new Set<unknown>();
  readonly #rollbacks: Rollback[] = [];
  readonly #writeErrors = new WeakSet<object>();
  #ended = false;

  /** input is the body or the message that the client has sent. */
  constructor(
    readonly request?: Request,
    readonly input?: string | Uint8Array,
    readonly ending: Ending = {},
  ) {}

  /** rolledBack records a write's error. Its promise rejects after durable has settled. */
  rolledBack(error: unknown, durable: Promise<void>): void {
    this.#writeErrors.add(Object(error));
    if (this.#ended) return;
    const rollback = { error, pending: true, uncaught: false };
    this.#rollbacks.push(rollback);
    const deliver = () => (rollback.pending = false);
    durable.then(deliver, deliver);
  }

  /**
   * isEndOfResponse reports whether an error only repeats that the response is incomplete. That of
   * a write never does, because other output may have confirmed the write.
   */
  isEndOfResponse(error: unknown): boolean {
    if (!(error instanceof Object) || this.#writeErrors.has(error)) return false;
    return error === this.ending.failure?.error || (!!this.ending.cancelled && isDisconnect(error));
  }

  threw(error: unknown): void {
    for (const rollback of this.#rollbacks) rollback.uncaught ||= rollback.error === error;
  }

  end(): void {
    this.#ended = true;
  }

  /**
   * mark returns a function that reports whether to withdraw an output of this moment: the handler
   * could not know yet that a write had rolled back, and has not caught the error since.
   */
  mark(): () => boolean {
    const unknown = this.#rollbacks.filter((rollback) => rollback.pending);
    return () => unknown.some((rollback) => rollback.uncaught);
  }

  /** watchBody records the errors of the request's own parsers, without changing them. */
  watchBody(request: Request): void {
    for (const method of ["json", "formData"] as const) {
      const value = async (): Promise<unknown> => {
        const usedBefore = request.bodyUsed;
        try {
          return await Request.prototype[method].call(request);
        } catch (error) {
          if (!usedBefore) this.inputErrors.add(error);
          throw error;
        }
      };
      Object.defineProperty(request, method, { value, writable: true, configurable: true });
    }
  }

  /** refusalFor returns the response to an exception that does not indicate a defect. */
  refusalFor(error: unknown): Response | undefined {
    if (this.isEndOfResponse(error)) return refuse(503, "the request was cancelled");
    if (error instanceof InvalidError) return refuse(400, error.message);
    if (this.inputErrors.has(error)) return refuse(400, (error as Error).message);
    if (error instanceof SyntaxError) return this.#refusalForSyntax(error);
    if (violatesConstraint(error) || violatesConstraint(Object(error).cause))
      return refuse(400, "the request violates a constraint");
    if (!(error instanceof CallError)) return;
    if (error.status === 400) return refuse(400, "invalid tenant name or argument");
    if (error.status === 404) return refuse(404, "no such tenant");
    return error.outcome === "done" ? refuse(500, "a call failed") : refuse(503, "unavailable; repeat the request");
  }

  /** The message of a SyntaxError quotes the text, so the client gets it only if the text is its own. */
  #refusalForSyntax(error: SyntaxError): Response {
    if (this.#clientTexts().some((text) => jsonError(text) === error.message)) return refuse(400, error.message);
    const fromResponse = error.stack?.includes("node:internal/deps/undici"); // Response.json has thrown it
    return this.calledOut || fromResponse ? refuse(500, "internal error") : refuse(400, "invalid syntax");
  }

  #clientTexts(): string[] {
    const { request, input } = this;
    const values = request ? [...new URL(request.url).searchParams.values(), ...request.headers.values()] : [];
    const texts = values.filter((value) => /^[{["]/.test(value)); // "10.0.0.1" fails just as "502 Bad Gateway" does
    if (input !== undefined) texts.push(typeof input === "string" ? input : new TextDecoder().decode(input));
    return texts.filter((text) => text || !this.calledOut); // an outside service can send an empty body too
  }
}

function refuse(status: number, text: string): Response {
  return new Response(`${text}\n`, { status, headers: status === 503 ? { "Retry-After": "1" } : {} });
}

function violatesConstraint(error: unknown): boolean {
  return String(Object(error).code).startsWith("SQLITE_CONSTRAINT");
}

function jsonError(text: string): string | undefined {
  try {
    JSON.parse(text);
  } catch (error) {
    return (error as SyntaxError).message;
  }
}
