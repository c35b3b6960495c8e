// Releases record the digest of a migration's exact text, so the variants that are no edit have to be enumerated.
// Package app has the same rules.
import { createHash } from "node:crypto";

export const digest = (script: string): string => createHash("sha256").update(script).digest("hex");

const variants = new Map<string, Set<string>>();

/** matches ignores line endings, and white space at the end of the script. */
export function matches(script: string, recorded: string): boolean {
  if (digest(script) === recorded) return true;
  const digests = variants.get(script) ?? variantDigests(script);
  variants.set(script, digests);
  return digests.has(recorded);
}

const bothLineEndings = (text: string): string[] => ["\n", "\r\n"].map((newline) => text.replace(/\r?\n/g, newline));

function variantDigests(script: string): Set<string> {
  const body = script.replace(/[ \t\r\n]+$/, "");
  const endings = [...commonEndings(), script.slice(body.length)].flatMap(bothLineEndings);
  const starts = [body, ...bothLineEndings(body)].map((start) => createHash("sha256").update(start));
  return new Set(starts.flatMap((start) => endings.map((ending) => start.copy().update(ending).digest("hex"))));
}

/** commonEndings returns all white space of up to four characters, and the indented last line of a template. */
function commonEndings(): string[] {
  const endings = [""];
  for (const ending of endings) {
    if (ending.length < 4) endings.push(`${ending} `, `${ending}\t`, `${ending}\n`);
  }
  for (let width = 4; width <= 16; width++) endings.push(`\n${" ".repeat(width)}`, `\n${"\t".repeat(width)}`);
  return endings;
}
