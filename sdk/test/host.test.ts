// These tests run the fixture under a real host.
import assert from "node:assert/strict";
import { it, type TestContext } from "node:test";
import { Bench, connect, fixture, freePorts, setting, until } from "./processes.js";

async function replica(t: TestContext) {
  const bench = new Bench(t);
  const [http, node] = await freePorts(2);
  const flags = ["--http", `127.0.0.1:${http}`, "--peers", `r1=127.0.0.1:${node}`, "--data", "data"];
  const hostArgs = ["host", "reminders", "--route", "/{tenant}/", ...flags, "--", process.execPath, fixture];
  const listening = async (command: string, args: string[]) => {
    const process = bench.start(command, args);
    await until(() => process.log.includes("listening"));
    return process;
  };
  const url = `http://127.0.0.1:${http}`;
  /** send repeats a request that gets 503, as a client must. */
  const send = (method: string, path: string, init?: RequestInit) =>
    until(async () => {
      const response = await fetch(url + path, { method, ...init });
      return response.status === 503 ? undefined : response;
    });
  return {
    bench,
    url,
    send,
    list: async (path: string) => (await (await send("GET", path)).json()) as string[],
    sdk: () => listening(setting("TENURE"), hostArgs),
    edited: (suffix: string) => bench.start(setting("TENURE"), hostArgs, { EDITED: suffix }),
    go: () => listening(setting("GO_REMINDERS"), flags),
  };
}

it("serves tenants", async (t) => {
  const { bench, url, send, list, sdk } = await replica(t);
  const host = await sdk();
  const status = async (method: string, path: string, init?: RequestInit) => (await send(method, path, init)).status;
  const epoch = async (user: string) => (await send("GET", `/${user}`)).headers.get("User-Epoch");
  let failed = false;
  const step = (name: string, body: () => Promise<void>) =>
    t.test(name, () => body().catch((error) => ((failed = true), Promise.reject(error))));

  await step("only create makes a tenant, and admit can refuse", async () => {
    const refused = await send("PUT", "/ann", { headers: { Intruder: "1" } });
    assert.deepEqual([refused.status, await refused.text()], [401, "who are you?"]);
    assert.equal(await status("GET", "/ann"), 404);
    for (const user of ["ann", "bob", "zoë"]) assert((await send("PUT", `/${user}`)).ok);
    assert.deepEqual(await list("/ann"), []);
  });

  await step("bodies and headers pass through Hono", async () => {
    const body = Uint8Array.from({ length: 100_000 }, (_, i) => i);
    const response = await send("POST", "/ann/echo", { body });
    assert.deepEqual(new Uint8Array(await response.arrayBuffer()), body);
    assert.deepEqual(response.headers.getSetCookie(), ["a=1", "b=2"]);
    assert.equal(await status("POST", "/ann/echo", { body: new Uint8Array(100_001) }), 413);
    assert.equal(await status("HEAD", "/ann"), 200); // the echo's Tenure-Then has not erased it
  });

  await step("calls report their outcome", async () => {
    const tell = async (path: string) => (await send("POST", `/ann/tell/${path}`)).json();
    assert.equal(await tell("zoë/hi"), "zoë");
    assert.deepEqual(await list("/zoë"), ["hi"]);
    assert.equal(await tell("ann/me"), "ann");
    assert.deepEqual(await tell("zoë/error"), [500, "done"]);
    assert.deepEqual(await tell("nobody/hi"), [404, "not-executed"]);
  });

  await step("an error reopens only its tenant", async () => {
    const bystander = await connect(`${url}/bob`);
    const before = await epoch("bob");
    for (const how of ["crash/timer", "crash/rejection", "crash/microtask", "crash/tick", "throw", "frame"]) {
      const user = `${how.replace("/", "-")}-user`;
      await send("PUT", `/${user}`);
      await send("PUT", `/${user}/kept?in=9999999`);
      const first = await epoch(user);
      const client = await connect(`${url}/${user}`);
      if (how === "frame") client.ws.send("throw");
      else await fetch(`${url}/${user}/${how}`, { method: "POST" });
      assert.equal(await until(() => client.closeCode), 1012, how);
      assert.notEqual(await epoch(user), first, how);
      assert.deepEqual(await list(`/${user}`), ["kept"]);
    }
    assert.deepEqual([await epoch("bob"), bystander.closeCode], [before, undefined]);
    bystander.ws.send("{");
    assert.equal(await until(() => bystander.closeCode), 1007);
    assert.equal(await epoch("bob"), before);
  });

  await step("a WebSocket can be refused, and has a size limit", async () => {
    await assert.rejects(connect(`${url}/bob/private`), /403/);
    await assert.rejects(connect(`${url}/bob`, { Intruder: "1" }), /401/);
    const client = await connect(`${url}/bob`);
    client.ws.send("x".repeat(100_001));
    assert.equal(await until(() => client.closeCode), 1009);
  });

  await step("a failing job delays no other", async () => {
    await send("PUT", "/bob/failure");
    await Promise.all(Array.from({ length: 30 }, (_, i) => send("PUT", `/bob/${i}?in=100`)));
    await until(async () => (await list("/bob?sent")).length === 30);
    await until(() => host.log.split("reminding bob of failure").length > 2);
  });

  await step("a tenant is deleted by another, in fetch and in a job", async () => {
    assert.equal(await status("DELETE", "/ann?user=zoë"), 200);
    assert.equal(await (await send("DELETE", "/ann")).text(), "deleted");
    assert.deepEqual([await status("GET", "/zoë"), await status("GET", "/ann")], [404, 404]);
    await send("PUT", "/bob/expiry");
    await until(async () => (await status("GET", "/bob")) === 404);
  });

  await step("a job from a WebSocket survives a kill, and wakes its tenant", async () => {
    await send("PUT", "/cy");
    const client = await connect(`${url}/cy`);
    client.ws.send(JSON.stringify({ text: "tea", ms: 3000 }));
    await until(() => client.received.length);
    await host.stop("SIGKILL");
    const next = await sdk();
    await until(() => (host.log + next.log).includes("reminding cy of tea"));
  });
  bench.passed = !failed;
});

it("shares a store with package app, in both directions", async (t) => {
  const { bench, send, list, sdk, go } = await replica(t);
  for (const [user, writer, runner] of [
    ["ann", go, sdk],
    ["bob", sdk, go],
  ] as const) {
    let delay = 1000;
    // The writer must stop before the job is due. On a slow machine, that takes a longer delay.
    for (let late = true; late;) {
      const process = await writer();
      await send("PUT", `/${user}`);
      const due = Date.now() + (delay *= 2);
      assert((await send("PUT", `/${user}/${delay}é?in=${delay}ms`)).ok);
      await process.stop();
      late = Date.now() >= due;
    }
    const process = await runner();
    await until(() => process.log.includes(`${delay}é`)); // no request has woken the tenant
    await until(async () => (await list(`/${user}?sent`)).includes(`${delay}é`));
    await process.stop();
  }
  bench.passed = true;
});

it("does not become ready with an edited migration", async (t) => {
  const { bench, send, list, sdk, edited } = await replica(t);
  const first = await sdk();
  for (const user of ["ann", "bob"]) await send("PUT", `/${user}`);
  await first.stop();
  const refused = edited(" -- edited");
  await until(() => /not ready.*migration 1 differs/.test(refused.log));
  await refused.stop();
  assert.doesNotMatch(refused.log, /listening/);
  const reformatted = edited("\r\n");
  await until(() => reformatted.log.includes("listening"));
  assert.deepEqual(await list("/ann"), []);
  bench.passed = true;
});
