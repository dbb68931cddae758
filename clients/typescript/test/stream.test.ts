import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import {
  InstanceEvent_Kind as Instance,
  InstanceEventSchema,
  ListEventSchema,
  QueryEventSchema,
  SubscribeListRequestSchema,
  SubscribeRequestSchema,
} from "../src/gen/rkcy/edge/v1/push_pb.js";
import { Code, EdgeClient } from "../src/index.js";
import { account, type Call, change, failure, follow, jwt, lastChange, Queue, setup } from "./fake.js";
import { AccountSchema, Bank } from "./gen/test_pb.js";

test("a stream that ends within a message resumes at the next edge", async (t) => {
  const { client, calls } = await setup(t);
  const states = client.subscribe(AccountSchema, "a");
  let next = states.next();
  const first = await calls.next();
  first.send(InstanceEventSchema, change(7));
  assert.equal((await next).value?.version, 7n);
  next = states.next();
  first.response.end(new Uint8Array([0, 0, 0])); // a truncated message
  const second = await calls.next();
  assert.equal(second.edge, 1);
  second.send(InstanceEventSchema, change(9));
  assert.equal((await next).value?.version, 9n);
  await states.return();
});

test("a permanent error ends a stream", async (t) => {
  const { client, calls } = await setup(t);
  const result = failure(follow(client));
  (await calls.next()).fail({ code: Code.PermissionDenied, reason: "ROLE" });
  assert.equal((await result).reason, "ROLE");
});

test("a subscription resumes after temporary errors", async (t) => {
  const { client, calls } = await setup(t);
  const states = client.subscribe(AccountSchema, "a");
  let next = states.next();
  let call = await calls.next();
  call.send(InstanceEventSchema, { kind: Instance.CURRENT }, { kind: Instance.CHANGED, version: 3n, instance: account(5) });
  assert.deepEqual(await next, { done: false, value: undefined });
  assert.equal((await states.next()).value?.value.balance, 5n);
  next = states.next();
  for (const error of [
    { code: Code.ResourceExhausted, reason: "SLOW_READER" },
    { code: Code.Unavailable, reason: "RECONNECT" },
    { code: Code.ResourceExhausted, reason: "TOO_MANY_SUBSCRIPTIONS", retryMs: 1 },
  ]) {
    call.fail(error);
    call = await calls.next();
    assert.equal(call.input(SubscribeRequestSchema).key, "a");
  }
  call.send(InstanceEventSchema, { kind: Instance.CURRENT, version: 4n, instance: account(6) });
  assert.equal((await next).value?.version, 4n);
  await Promise.all([once(call.response, "close"), states.return()]);
});

test("a stream outlives its tokens, but not the rejection of a new one", async (t) => {
  let issued = 0;
  const { client, calls } = await setup(t, { token: () => `t${++issued}` });
  const result = failure(follow(client));
  for (const n of [1, 2, 3]) {
    const call = await calls.next();
    assert.equal(call.headers.authorization, `Bearer t${n}`);
    if (n < 3) {
      call.send(InstanceEventSchema, change(n));
    }
    call.fail({ code: Code.Unauthenticated });
  }
  assert.equal((await result).code, Code.Unauthenticated);
});

test("a silent stream is reopened at the next edge, whether or not it has opened", async (t) => {
  const hosts = new Queue<string>();
  let attempts = 0;
  const fetch: typeof globalThis.fetch = async (url, init) => {
    if (String(url).endsWith("/GetTime")) {
      return new Response(new Uint8Array(), { headers: { "content-type": "application/proto" } });
    }
    hosts.push(new URL(String(url)).host);
    if (++attempts === 1) {
      return new Response(new ReadableStream({ start: (c) => init?.signal?.addEventListener("abort", () => c.error()) }), {
        headers: { "content-type": "application/connect+proto" },
      });
    }
    return new Promise((_, reject) => init?.signal?.addEventListener("abort", reject));
  };
  const client = new EdgeClient({ urls: ["http://a", "http://b"], idleMs: 100, backoffMs: 1, fetch });
  t.after(() => client.close());
  void failure(follow(client));
  assert.deepEqual([await hosts.next(), await hosts.next(), await hosts.next()], ["a", "b", "a"]);
});

test("a stream that keeps failing after its first event backs off", async (t) => {
  const { client, calls } = await setup(t, { backoffMs: 10 });
  void failure(follow(client));
  let call = await calls.next();
  const started = performance.now();
  for (let position = 1; position <= 6; position++) {
    call.send(InstanceEventSchema, change(position));
    call.fail({ code: Code.Unavailable });
    call = await calls.next();
  }
  assert.ok(performance.now() - started >= 300); // the delays are at least 5, 10, 20, 40, 80 and 160 ms
});

test("a proxy's timeout is a failure, not silence", async (t) => {
  const retries = new Queue<Code>();
  const { client, calls } = await setup(t, { onRetry: (error) => retries.push(error.code) });
  void failure(follow(client));
  (await calls.next()).fail({ code: Code.DeadlineExceeded, reason: "" });
  assert.deepEqual([(await calls.next()).edge, retries.values], [1, [Code.DeadlineExceeded]]);
});

test("an application's stream has credentials, and is not reopened", async (t) => {
  const { client, calls } = await setup(t, { token: "secret" });
  const events = client.service(Bank).follow({})[Symbol.asyncIterator]();
  const next = events.next();
  const call = await calls.next();
  assert.equal(call.headers.authorization, "Bearer secret");
  call.send(AccountSchema, { id: "a" });
  assert.equal((await next).value.id, "a");
  call.drop();
  assert.equal((await failure(events.next())).code, Code.Unavailable);
});

const row = (index: number, key: string, balance: number) => ({ index, key, position: `${key}${balance}`, instance: account(balance) });

test("a live list publishes only whole updates, in order, even while it resumes", async (t) => {
  const { client, calls } = await setup(t);
  const list = client.liveList(AccountSchema, { filter: { owner: "alice" }, orderBy: "balance desc", limit: 3 });
  const seen = new Queue<string>();
  list.subscribe(({ state, rows }) => seen.push([state, ...rows.map(({ key, value }) => key + value.balance)].join(" ")));
  const after = () => ({ ...call.input(SubscribeListRequestSchema).after });
  assert.equal(await seen.next(), "loading");

  let call = await calls.next();
  const { filter, orderBy, limit } = call.input(SubscribeListRequestSchema);
  assert.deepEqual([filter, orderBy, limit], ['owner = "alice"', "balance desc", 3]);
  call.send(ListEventSchema, { rows: [row(0, "b", 2)], more: true }, { heartbeat: true }, { rows: [row(1, "a", 1)] });
  assert.equal(await seen.next(), "live b2 a1");
  const [b] = await list.until();
  call.send(ListEventSchema, { rows: [row(0, "a", 3), row(2, "c", 1)] }, { removed: ["c"] });
  assert.deepEqual([await seen.next(), await seen.next()], ["live a3 b2 c1", "live a3 b2"]);
  assert.equal(list.snapshot().rows[1], b);

  call.drop();
  assert.equal(await seen.next(), "reconnecting a3 b2");
  call = await calls.next();
  assert.deepEqual([call.edge, after()], [1, { a: "a3", b: "b2" }]);
  call.send(ListEventSchema, { removed: ["b"], more: true });
  call.fail({ code: Code.Unavailable });
  assert.equal(await seen.next(), "reconnecting a3 b2");
  call = await calls.next();
  assert.deepEqual(after(), { a: "a3", b: "b2" });
  call.send(ListEventSchema, { removed: ["a"], rows: [row(1, "__proto__", 1)] });
  assert.equal(await seen.next(), "live b2 __proto__1");

  call.drop();
  await seen.next();
  call = await calls.next();
  assert.deepEqual(after(), { b: "b2" });
  call.send(ListEventSchema, { removed: ["b"], rows: [row(0, "z", 1)] });
  assert.equal(await seen.next(), "live z1");

  const closed = once(call.response, "close");
  const never = failure(list.until((rows) => rows.length === 0));
  list.close();
  assert.deepEqual([await seen.next(), (await never).code], ["closed z1", Code.Canceled]);
  await closed;
});

test("a live list reports a permanent error", async (t) => {
  const { client, calls } = await setup(t);
  const list = client.liveList(AccountSchema, { filter: { active: true } });
  (await calls.next()).fail({ code: Code.ResourceExhausted, reason: "LIST_TOO_LARGE" });
  assert.equal((await failure(list.until())).reason, "LIST_TOO_LARGE");
  assert.equal(list.snapshot().state, "failed");
});

test("a live list drops its rows when another user signs in", async (t) => {
  let sub = "alice";
  const { client, calls } = await setup(t, { token: () => jwt({ sub }) });
  const list = client.liveList(AccountSchema);
  const call = await calls.next();
  call.send(ListEventSchema, { rows: [row(0, "a", 1)] });
  await list.until();
  sub = "bob";
  call.fail({ code: Code.Unauthenticated });
  assert.equal((await failure(list.until(() => false))).code, Code.Unauthenticated);
  assert.deepEqual(list.snapshot().rows, []);
});

test("heartbeats keep a quiet list open, and only their absence ends its stream", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const { client, calls } = await setup(t, { idleMs: 40_000 });
  const list = client.liveList(AccountSchema);
  const seen = new Queue<string>();
  list.subscribe(({ state, rows }) => seen.push([state, ...rows.map(({ key }) => key)].join(" ")));
  const call = await calls.next();
  assert.equal(call.input(SubscribeListRequestSchema).heartbeatMs, 15_000);
  call.send(ListEventSchema, {});
  await list.until();
  for (let beat = 0; beat < 8; beat++) {
    await setImmediate();
    const restarted = t.mock.method(globalThis, "setTimeout");
    t.mock.timers.tick(10_000);
    call.send(ListEventSchema, { heartbeat: true });
    while (restarted.mock.callCount() === 0) {
      await setImmediate();
    }
    restarted.mock.restore();
  }
  call.send(ListEventSchema, { rows: [row(0, "a", 1)] });
  assert.deepEqual([await seen.next(), await seen.next(), await seen.next()], ["loading", "live", "live a"]);
  await setImmediate();
  t.mock.timers.tick(50_000);
  assert.equal(await seen.next(), "reconnecting a");
});

test("a subscription yields each state once, although every stream starts with the current one", async (t) => {
  const { client, calls } = await setup(t);
  const seen: (bigint | undefined)[] = [];
  const ended = failure(
    (async () => {
      for await (const state of client.subscribe(AccountSchema, "a")) {
        seen.push(state?.value.balance);
      }
    })(),
  );
  // The last instance was deleted and created again while the client was away, so it has the same version.
  for (const balance of [undefined, undefined, 5, 5, 6]) {
    const call = await calls.next();
    const state = balance === undefined ? {} : { version: 1n, instance: account(balance) };
    call.send(InstanceEventSchema, { kind: Instance.CURRENT, ...state }, { kind: Instance.HEARTBEAT });
    call.fail({ code: Code.Unavailable });
  }
  (await calls.next()).fail({ code: Code.PermissionDenied });
  await ended;
  assert.deepEqual(seen, [undefined, 5n, 6n]);
});

test("a live list outlasts a failure of the token function, but not a sign-out", async (t) => {
  const tokens = ["t1", new TypeError("fetch failed"), "t2", undefined];
  const token = () => (tokens[0] instanceof Error ? Promise.reject(tokens.shift()) : (tokens.shift() as string | undefined));
  const { client, calls } = await setup(t, { token });
  const list = client.liveList(AccountSchema);
  let call = await calls.next();
  call.send(ListEventSchema, { rows: [row(0, "a", 1)] });
  call.fail({ code: Code.Unauthenticated });
  const resumed = list.until((rows) => rows.length === 2);
  call = await Promise.race([calls.next(), resumed.then(() => assert.fail())]);
  assert.deepEqual([call.edge, call.headers.authorization, list.snapshot().state], [0, "Bearer t2", "reconnecting"]);
  call.send(ListEventSchema, { rows: [row(1, "b", 1)] });
  await resumed;

  call.fail({ code: Code.Unauthenticated });
  assert.equal((await failure(list.until(() => false))).code, Code.Unauthenticated);
  assert.deepEqual([list.snapshot().rows, tokens], [[], []]);
});

test("a stream outlives a token that expires before an edge can check it", async (t) => {
  let issued = 0;
  const { client, calls } = await setup(t, { token: () => `t${++issued}` });
  const result = follow(client);
  const next = () => Promise.race([calls.next(), result.then(() => assert.fail())]);
  for (const code of [Code.Unauthenticated, Code.Unavailable, Code.Unavailable, Code.Unauthenticated]) {
    (await next()).fail({ code });
  }
  const call = await next();
  assert.equal(call.headers.authorization, "Bearer t3");
  call.send(InstanceEventSchema, lastChange);
  await result;
});

test("a stream outlives a token that expires while the edge is overloaded", async (t) => {
  let issued = 0;
  const { client, calls } = await setup(t, { token: () => `t${++issued}` });
  const result = follow(client);
  const next = () => Promise.race([calls.next(), result.then(() => assert.fail())]);
  (await next()).fail({ code: Code.Unauthenticated });
  (await next()).fail({ code: Code.ResourceExhausted, retryMs: 1 });
  (await next()).fail({ code: Code.Unauthenticated });
  (await next()).send(InstanceEventSchema, lastChange);
  await result;
});

test("a slow token function does not make a rejected token look as if it had worked", async (t) => {
  const { client, calls } = await setup(t, { maxBackoffMs: 60_000, token: () => ((now += 120_000), "t") });
  let now = 0;
  t.mock.method(performance, "now", () => now);
  const result = failure(follow(client));
  (await calls.next()).fail({ code: Code.Unauthenticated });
  (await calls.next()).fail({ code: Code.Unauthenticated });
  assert.equal((await Promise.race([result, calls.next().then(() => assert.fail("a third attempt"))])).code, Code.Unauthenticated);
});

test("a live list and a subscription outlast a proxy's 404 page, and try each URL", async (t) => {
  const { client, calls } = await setup(t, { maxBackoffMs: 1 });
  /** Breaks a stream, shows the page to the next attempts, and returns the attempt after those. */
  const outage = async (call: Call, ended: Promise<unknown>) => {
    const next = () => Promise.race([calls.next(), ended.then(() => assert.fail("the stream has ended"))]);
    call.drop();
    for (let i = 0; i < 10; i++) {
      const previous = call.edge;
      call = await next();
      assert.notEqual(call.edge, previous);
      call.page(404);
    }
    return next();
  };

  const list = client.liveList(AccountSchema);
  let call = await calls.next();
  call.send(ListEventSchema, { rows: [row(0, "a", 1)] });
  await list.until();
  const grown = list.until((rows) => rows.length === 2);
  call = await outage(call, grown);
  call.send(ListEventSchema, { rows: [row(1, "b", 1)] });
  await grown;

  const states = client.subscribe(AccountSchema, "a");
  const first = states.next();
  call = await calls.next();
  call.send(InstanceEventSchema, { kind: Instance.CURRENT });
  await first;
  const second = states.next();
  call = await outage(call, second);
  call.send(InstanceEventSchema, { kind: Instance.CHANGED, version: 1n, instance: account(5) });
  assert.equal((await second).value?.value.balance, 5n);
});

test("a stream follows no redirect, and can be closed after a garbage collection", async (t) => {
  const { client, calls } = await setup(t);
  const list = client.liveList(AccountSchema);
  (await calls.next()).response.writeHead(307, { location: "/elsewhere" }).end();
  const call = await calls.next();
  assert.equal(call.edge, 1);
  call.send(ListEventSchema, {});
  await list.until();
  await setImmediate();
  gc!();
  list.close();
  await once(call.response, "close");
});

test("a live query renews its token, and keeps its value if the new stream starts with an equal one", async (t) => {
  const { client, calls } = await setup(t, { token: ({ refresh }) => (refresh ? "new" : "old") });
  const query = client.liveQuery(Bank.method.inspect, { id: "a" });
  const states: string[] = [];
  query.subscribe(({ state }) => states.push(state));
  let call = await calls.next();
  call.send(QueryEventSchema, { response: account(5) });
  const value = await query.until();

  call.fail({ code: Code.Unauthenticated });
  call = await calls.next();
  assert.equal(call.headers.authorization, "Bearer new");
  call.send(QueryEventSchema, { response: account(5) });
  assert.equal(await query.until(), value);

  const never = failure(query.until(({ balance }) => balance === 6n));
  query.close();
  assert.equal((await never).code, Code.Canceled);
  assert.deepEqual(states, ["loading", "live", "closed"]);
  assert.equal(query.snapshot().value, value);
});

test("a live query fails on a response of another type", async (t) => {
  const { client, calls } = await setup(t);
  const result = failure(client.liveQuery(Bank.method.inspect, {}).until());
  (await calls.next()).send(QueryEventSchema, { response: { typeUrl: "type.googleapis.com/bank.v1.Member" } });
  assert.match((await result).message, /bank.v1.Member" instead of bank.v1.Account/);
});
