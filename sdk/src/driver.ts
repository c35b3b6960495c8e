// This file loads better-sqlite3, whose two supported versions suit different versions of Node.js.
import { createRequire } from "node:module";
import SQLite from "better-sqlite3";

/** Version 13 needs Node-API 10. Without it, loading the addon ends the process with SIGSEGV. */
const supports13 = Number(process.versions.napi) >= 10;
const unusable = !supports13 && driverVersion() >= 13;

/** openFile opens a database that exists. If the driver cannot work, the error names the fix. */
export function openFile(path: string): SQLite.Database {
  const node = `Node.js ${process.versions.node}`;
  if (unusable) {
    throw new Error(
      `better-sqlite3 13 does not run on ${node}; use Node.js 22.14 or later, or run "npm install better-sqlite3@12"`,
    );
  }
  try {
    return new SQLite(path, { fileMustExist: true });
  } catch (cause) {
    if (!isAddonError(cause)) throw cause;
    if (String(cause).includes("GLIBC") && driverVersion() >= 13) {
      throw new Error(
        'better-sqlite3 13 needs glibc 2.34; use a newer system, or run "npm install better-sqlite3@12"',
        { cause },
      );
    }
    const fix = supports13 ? "npm install better-sqlite3@13" : "npm rebuild better-sqlite3";
    throw new Error(`better-sqlite3 has no addon for ${node}; run "${fix}"`, { cause });
  }
}

/** driverVersion returns the major version, or 0 in a bundle that cannot resolve the package. */
function driverVersion(): number {
  try {
    return parseInt(createRequire(import.meta.url)("better-sqlite3/package.json").version);
  } catch {
    return 0;
  }
}

/** isAddonError recognizes an addon that is missing, or that was compiled for another version of Node.js. */
function isAddonError(error: unknown): boolean {
  const { code, tries } = Object(error) as { code?: string; tries?: string[] };
  return tries !== undefined || code === "ERR_DLOPEN_FAILED" || code === "MODULE_NOT_FOUND";
}
