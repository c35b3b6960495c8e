export type { Transaction, Tx, Value } from "./database.js";
export { CallError, InvalidError } from "./errors.js";
export type { Job } from "./jobs.js";
export { serve } from "./server.js";
export { drained, type Socket } from "./socket.js";
export { Tenant, type Remote } from "./tenant.js";
