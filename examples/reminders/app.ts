// Reminders with one SQLite database per user. Run it under `tenure host`; see README.md.
import { createServer, type IncomingMessage } from "node:http";
import { text } from "node:stream/consumers";
import Database from "better-sqlite3";

type Reply = { status: number; headers?: Record<string, string>; json?: unknown };
const users = new Map<string, { epoch: string; db: Database.Database }>();

function open(path: string): Database.Database {
  const db = new Database(path, { fileMustExist: true });
  db.pragma("synchronous = OFF"); // the host makes commits durable
  db.exec(`CREATE TABLE IF NOT EXISTS reminders (id TEXT PRIMARY KEY, text TEXT, due TEXT, sent TEXT);
           CREATE INDEX IF NOT EXISTS pending ON reminders (due) WHERE sent IS NULL`);
  return db;
}

// Every reply reports the earliest pending reminder, so a retry schedules it too.
function withAlarm(db: Database.Database, reply: Reply): Reply {
  const due = db.prepare<[], string>("SELECT min(due) FROM reminders WHERE sent IS NULL").pluck().get();
  return due ? { ...reply, headers: { ...reply.headers, "Tenure-Alarm": due } } : reply;
}

function sendDue(user: string, db: Database.Database): Reply {
  const now = new Date().toISOString();
  const due = db.prepare<[string], { id: string; text: string }>("SELECT id, text FROM reminders WHERE sent IS NULL AND due <= ?");
  for (const reminder of due.all(now)) {
    console.log(JSON.stringify({ user, ...reminder })); // can repeat after a crash: the id is the idempotency key
    db.prepare("UPDATE reminders SET sent = ? WHERE id = ?").run(now, reminder.id);
  }
  return { status: 204 };
}

function serve(request: IncomingMessage, body: string, db: Database.Database): Reply {
  const url = new URL(request.url ?? "", "http://localhost");
  const id = url.pathname.split("/")[3]; // of /reminders/USER/ID
  if (request.method === "GET" && !id) {
    const query = db.prepare("SELECT * FROM reminders WHERE instr(text, ?) ORDER BY due");
    return { status: 200, json: query.all(url.searchParams.get("q") ?? "") };
  }
  if (request.method === "DELETE" && !id) return { status: 204, headers: { "Tenure-Then": "erase" } };
  if (request.method !== "PUT" || !id) return { status: 405 };
  const seconds = Number(url.searchParams.get("in") ?? NaN);
  if (!(seconds >= 0 && seconds <= 1e9)) return { status: 400, json: "?in= must be from 0 to 1e9 seconds" };
  const due = new Date(Date.now() + seconds * 1000).toISOString();
  db.prepare("INSERT OR IGNORE INTO reminders VALUES (?, ?, ?, NULL)").run(id, body, due);
  return { status: 204 };
}

// handle is synchronous, so no close can come between its check of the epoch and its work.
function handle(request: IncomingMessage, body: string): Reply {
  const header = (name: string) => decodeURIComponent(String(request.headers[`tenure-${name}`] ?? ""));
  const [call, name, epoch] = [header("control"), header("tenant"), header("epoch")];
  const user = users.get(name);
  switch (call) {
    case "hello":
      return { status: 204, headers: { "Tenure-Protocol": "1" } };
    case "exists":
      return { status: /^[a-z0-9]{1,32}$/.test(name) ? 204 : 404 }; // look the account up here
    case "open": {
      const db = open(header("database"));
      users.set(name, { epoch, db });
      return withAlarm(db, { status: 204 });
    }
    case "close":
      user?.db.close();
      users.delete(name);
      return { status: 204 };
    case "erase":
      return { status: 204 }; // nothing is stored outside the database
  }
  if (user?.epoch !== epoch) return { status: 409, headers: { "Tenure-Then": "reopen" } };
  const reply = withAlarm(user.db, call === "alarm" ? sendDue(name, user.db) : serve(request, body, user.db));
  return { ...reply, headers: { ...reply.headers, "Reminders-Epoch": epoch } }; // for fault tests
}

createServer(async (request, response) => {
  const size = request.headers["transfer-encoding"] ? Infinity : Number(request.headers["content-length"] ?? 0);
  let reply: Reply = { status: 413, json: "the body needs a Content-Length of at most 4096" };
  try {
    if (size <= 4096) reply = handle(request, await text(request));
  } catch (error) {
    console.error(error);
    reply = { status: 500 };
  }
  response.writeHead(reply.status, { "Content-Type": "application/json", ...reply.headers }).end(JSON.stringify(reply.json));
}).listen(process.env.TENURE_SOCKET);
