// This file frees SQLite's cached pages when the process is close to its memory limit. The host can
// trim a tenant only after its request, so concurrent requests would each keep a cache until then.

type Cache = { trim(): void };

/** reserveBytes is left to the host, to JavaScript's heap and to the programs' own code. */
const reserveBytes = 128 << 20;
const alwaysKept = 4;

/** Caches tracks the databases that have most recently run a transaction. */
export class Caches {
  readonly #recent = new Set<Cache>(); // The least recently used comes first.

  /** A limit of 0 means that the process has none. */
  constructor(readonly limitBytes: number) {}

  /** use precedes a transaction, which can then reuse the memory of an older cache. */
  use(cache: Cache): void {
    if (!this.limitBytes || this.limitBytes > Number.MAX_SAFE_INTEGER) return;
    this.#recent.delete(cache);
    this.#recent.add(cache);
    if (this.#recent.size <= alwaysKept) return;
    const [oldest] = this.#recent;
    this.#recent.delete(oldest!);
    try {
      if (process.memoryUsage.rss() > this.limitBytes - reserveBytes) oldest!.trim();
    } catch {
      // Neither a lack of descriptors nor another tenant's connection may fail this transaction.
    }
  }
}
