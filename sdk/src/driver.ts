// This file loads better-sqlite3, whose two supported versions suit different versions of Node.js.
import { createRequire } from "node:module";
import SQLite from "better-sqlite3";

const { version } = createRequire(import.meta.url)("better-sqlite3/package.json") as { version: string };

/** Version 13 needs Node-API 10. Without it, loading the addon ends the process with SIGSEGV. */
const newestUsable = Number(process.versions.napi) < 10 ? 12 : 13;

/** openFile opens a database that exists. If the driver cannot work, the error names the fix. */
export function openFile(path: string): SQLite.Database {
  const driver = `better-sqlite3 ${version}`;
  if (parseInt(version) > newestUsable) {
    throw new Error(
      `${driver} does not run on Node.js ${process.versions.node}; use Node.js 22.14 or later, or run "npm install better-sqlite3@12"`,
    );
  }
  try {
    return new SQLite(path, { fileMustExist: true });
  } catch (cause) {
    if (!isAddonError(cause)) throw cause;
    const fix = newestUsable === 13 ? "npm install better-sqlite3@13" : "npm rebuild better-sqlite3";
    throw new Error(`${driver} has no addon for Node.js ${process.versions.node}; run "${fix}"`, { cause });
  }
}

/** isAddonError recognizes an addon that is missing, or that was compiled for another version of Node.js. */
function isAddonError(error: unknown): boolean {
  const { code, tries } = Object(error) as { code?: string; tries?: string[] };
  return tries !== undefined || code === "ERR_DLOPEN_FAILED" || code === "MODULE_NOT_FOUND";
}
