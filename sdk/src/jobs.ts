// This file follows the rules in app/README.md. All times are Unix milliseconds.
import type { Database, Tx } from "./database.js";
import { encode, InvalidError, messageOf } from "./errors.js";

const maxDue = 253402300799999; // the end of the year 9999
const perName = 8; // limits a tenant's running jobs of one name
const recheck = 1000; // how long overdue jobs that are running or waiting keep the alarm quiet
const timeoutGrace = 30_000; // how long a job may ignore its timeout before its tenant is reopened
const probation = 300_000; // how long a host that is alone distrusts its clock after a step

let clockLead = 0;

/** setClockLead takes in how far the host says that this machine's clock is ahead. */
export function setClockLead(lead: number): void {
  clockLead = lead;
}

/** correct removes the clock's lead from a time that was evidently computed from that clock. */
function correct(at: number): number {
  return Math.abs(at - Date.now()) > probation ? at : at - clockLead;
}

/** A Job is a kind of work that a tenant does later. In is the type of its argument. */
export interface Job<In> {
  /**
   * schedule adds a job in a transaction of write. It starts at or after the time, and wakes the tenant.
   * It replaces the job of this kind with the same key, which is at most 1,024 bytes long.
   */
  schedule(tx: Tx, key: string, at: Date, arg: In): void;
  /** cancel removes the job with the key, if there is one. A run that has started continues. */
  cancel(tx: Tx, key: string): void;
}

/** A Start asks the host for one attempt. After timeout, the host reopens the tenant. */
export type Start = { id: number; name: string; key: string; attempts: number; timeout: number };

/** A Report is what the host must know of a tenant's jobs. */
export type Report = { alarm: number | null; failing: string };

/** A Runner is what an attempt needs from its tenant. */
export interface Runner {
  /** sync makes the start durable. */
  sync(): Promise<void>;
  /** run runs the job's function as the tenant's code. */
  run(work: () => unknown): Promise<unknown>;
  /** erasing reports whether the job has deleted its tenant. */
  erasing(): boolean;
}

type Kind = { timeout: number; run: (arg: never, signal: AbortSignal) => unknown };

/** Jobs has a tenant's kinds of jobs, and decides which jobs start. */
export class Jobs {
  readonly #kinds = new Map<string, Kind>();
  readonly #running = new Set<Start>();
  #dispatched = 0; // when the last dispatch began
  #quietUntil = 0; // nothing can start earlier; always later than #dispatched

  constructor(
    private readonly db: Database,
    private readonly onSchedule: () => void,
  ) {}

  /** rescueRetries makes the retries due that only a clock which was ahead can have timed. */
  rescueRetries(): void {
    const now = Date.now();
    this.db.transact(
      "write",
      (tx) => tx.sql`UPDATE _tenure_jobs SET due = ${now} WHERE due > ${now + 600_000} AND attempts > 0
      AND due > ${now + 600_000} + 1000 * min(1 << min(attempts - 1, 12), 3600)`,
    );
  }

  declare<In>(name: string, timeout: number, run: (arg: In, signal: AbortSignal) => unknown): Job<In> {
    if (!name || this.#kinds.has(name)) throw new Error(`declare job "${name}": the name is empty or already declared`);
    if (!(timeout >= 1 && timeout <= 2e9))
      throw new Error(`declare job "${name}": the timeout is ${timeout}, but must be from 1 to 2e9 ms`);
    this.#kinds.set(name, { timeout: Math.ceil(timeout), run });
    return {
      schedule: (tx, key, at, arg) => {
        if (typeof key !== "string" || Buffer.byteLength(key) > 1024 || /\p{Surrogate}/u.test(key)) {
          throw new InvalidError("job key", String(JSON.stringify(key)), "a string of at most 1024 bytes of UTF-8");
        }
        if (!(at instanceof Date && at.getTime() <= maxDue))
          throw new InvalidError("job time", String(at), "a Date before the year 10000");
        tx.sql`INSERT OR REPLACE INTO _tenure_jobs (name, key, arg, due)
          VALUES (${name}, ${key}, ${encode("job argument", arg)}, ${Math.max(correct(at.getTime()), 1)})`;
        this.#quietUntil = this.#dispatched + 1;
        this.onSchedule();
      },
      cancel: (tx, key) => void tx.sql`DELETE FROM _tenure_jobs WHERE name = ${name} AND key = ${key}`,
    };
  }

  /** report never repeats the time of a dispatch, which the fleet would take for a lack of progress. */
  report(): Report {
    const { due, failing } = this.db.transact("read", (tx) => ({
      due: tx.sql<{ due: number | null }>`SELECT min(due) AS due FROM _tenure_jobs`[0]!.due,
      failing: describeFailing(tx),
    }));
    const clockWentBack = this.#dispatched > Date.now();
    return { alarm: due === null || clockWentBack ? due : Math.max(due, this.#quietUntil), failing };
  }

  /** dispatch returns the jobs that can start now. It reads the first rows of each name, and no backlog. */
  dispatch(): Start[] {
    this.#dispatched = Date.now();
    this.#quietUntil = this.#dispatched + recheck;
    const rows = this.db.transact(
      "read",
      (tx) => tx.sql<Omit<Start, "timeout"> & { due: number }>`
      WITH RECURSIVE names (name) AS (SELECT min(name) FROM _tenure_jobs UNION ALL
        SELECT (SELECT min(name) FROM _tenure_jobs WHERE name > names.name) FROM names WHERE name IS NOT NULL)
      SELECT id, j.name, key, due, attempts FROM names CROSS JOIN _tenure_jobs j
      ON id IN (SELECT id FROM _tenure_jobs WHERE name = names.name ORDER BY due, id LIMIT ${perName + 1}) ORDER BY due, id`,
    );
    const starts: Start[] = [];
    for (const { due, ...row } of rows) {
      const start = { ...row, timeout: (this.#kinds.get(row.name)?.timeout ?? 0) + timeoutGrace };
      if (due > this.#dispatched) this.#quietUntil = Math.min(this.#quietUntil, due);
      else if (fits(start, [...this.#running, ...starts])) starts.push(start);
    }
    return starts;
  }

  /**
   * attempt runs a job if it is still due, and returns its failure.
   * The row of a job that is erasing its tenant stays, so that a failed deletion is repeated.
   */
  async attempt(start: Start, stop: AbortSignal, runner: Runner): Promise<{ error: unknown } | undefined> {
    const { id, name, attempts } = start;
    const retryAt = () => Date.now() + Math.min(2 ** Math.max(attempts, 0), 3600) * 1000;
    if (!fits(start, [...this.#running])) return;
    const [row] = this.db.transact(
      "write",
      (tx) => tx.sql<{ arg: string }>`UPDATE _tenure_jobs SET attempts = attempts + 1, due = ${retryAt()},
      error = iif(attempts > 0, coalesce(error, 'the previous attempt did not finish'), error)
      WHERE id = ${id} AND attempts = ${attempts} AND due <= ${Date.now()} RETURNING arg`,
    );
    if (!row) return;
    this.#running.add(start);
    try {
      await runner.sync();
      const failure = await runner
        .run(() => this.#run(name, row.arg, stop))
        .then(
          () => undefined,
          (error: unknown) => ({ error }),
        );
      this.db.transact("write", (tx) => {
        if (failure) {
          const message = messageOf(failure.error);
          tx.sql`UPDATE _tenure_jobs SET due = ${retryAt()}, error = substr(${message}, 1, 1000) WHERE id = ${id}`;
        } else if (!runner.erasing()) tx.sql`DELETE FROM _tenure_jobs WHERE id = ${id}`;
      });
      return failure;
    } finally {
      this.#running.delete(start);
    }
  }

  async #run(name: string, arg: string, stop: AbortSignal): Promise<void> {
    const kind = this.#kinds.get(name);
    if (!kind) throw new Error("this version of the app does not declare the job");
    stop.throwIfAborted();
    const expiry = new AbortController(); // some versions of Node.js collect the signal of AbortSignal.any
    const cancel = () => expiry.abort(stop.reason);
    stop.addEventListener("abort", cancel);
    const timer = setTimeout(
      () => expiry.abort(new Error(`the job exceeded its timeout of ${kind.timeout} ms`)),
      kind.timeout,
    );
    try {
      await kind.run(JSON.parse(arg) as never, expiry.signal);
    } finally {
      clearTimeout(timer);
      stop.removeEventListener("abort", cancel);
    }
  }
}

/** describeFailing names the first failing jobs, and counts the others up to a limit. */
function describeFailing(tx: Tx): string {
  const named = tx.sql<{ text: string }>`
    SELECT 'job ' || name || ' ' || quote(substr(key, 1, 64)) || ', attempt ' || attempts || ': ' || error AS text
    FROM _tenure_jobs WHERE error IS NOT NULL ORDER BY id LIMIT 3`.map((row) => row.text);
  if (named.length < 3) return named.join("; ");
  const { more } = tx.sql<{ more: number }>`
    SELECT count(*) AS more FROM (SELECT 1 FROM _tenure_jobs WHERE error IS NOT NULL LIMIT 1000 OFFSET 3)`[0]!;
  const shortened = named.map((text) => [...text].slice(0, 350).join("")); // the host keeps 1,200 characters
  return [...shortened, ...(more ? [`and ${more} more in _tenure_jobs`] : [])].join("; ");
}

function fits(job: Start, others: Start[]): boolean {
  const sameName = others.filter((other) => other.name === job.name);
  return sameName.length < perName && sameName.every((other) => other.key !== job.key);
}
