import { readFileSync } from "node:fs";
import { serve, Tenant, type Socket } from "tenure-sdk";

type Message = { id: string; text: string; remindIn?: number };
const page = readFileSync(new URL("../chat.html", import.meta.url), "utf8");

class Room extends Tenant {
  static migrations = ["CREATE TABLE message (seq INTEGER PRIMARY KEY, id TEXT NOT NULL UNIQUE, text TEXT NOT NULL)"];
  static strictMigrations = true;
  static onError = () => new Response("internal error", { status: 500 }); // closes only the socket that failed
  remind = this.job("remind", 60_000, (message: Message) => this.post(message));

  static async admit(request: Request, room: string) {
    await Room.create(room); // anyone may create a room
    if (!request.headers.has("Upgrade")) return new Response(page, { headers: { "Content-Type": "text/html" } });
  }

  async webSocketOpen(socket: Socket) {
    socket.send(JSON.stringify(await this.read((tx) => tx.sql`SELECT * FROM message`)));
  }

  async webSocketMessage(_socket: Socket, data: string) {
    await this.post({ ...JSON.parse(data) });
  }

  async post({ id, text, remindIn }: Message) {
    const added = await this.write((tx) => {
      const rows = tx.sql`INSERT OR IGNORE INTO message (id, text) VALUES (${id}, ${text}) RETURNING *`;
      if (rows.length && remindIn) {
        const reminder = { id: `${id}/reminder`, text: `Reminder: ${text}` };
        this.remind.schedule(tx, id, new Date(Date.now() + remindIn * 1000), reminder);
      }
      return rows;
    });
    this.broadcast(JSON.stringify(added));
  }
}

serve(Room);
