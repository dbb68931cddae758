import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import {
  InstanceEvent_Kind,
  InstanceEventSchema,
  ListEventSchema,
  QueryEventSchema,
  SubscribeListRequestSchema,
  SubscribeQueryRequestSchema,
} from "../src/gen/rkcy/edge/v1/push_pb.js";
import { Code, type ListSnapshot } from "../src/index.js";
import { account, change, failure, Queue, setup } from "./fake.js";
import { AccountSchema, Bank } from "./gen/test_pb.js";

const row = (index: number, key: string) => ({ index, key, position: key, instance: account(1) });

/** Returns the states and keys that a list publishes after "loading". */
function watch(list: { subscribe(listener: (snapshot: ListSnapshot<unknown>) => void): void }): Queue<string> {
  const seen = new Queue<string>();
  list.subscribe(({ state, rows }) => state === "loading" || seen.push([state, ...rows.map(({ key }) => key)].join(" ")));
  return seen;
}

async function isPending(promise: Promise<unknown>): Promise<boolean> {
  return Promise.race([promise.then(() => false), setImmediate(true)]);
}

test("sync waits for a new stream of each subscription, which stays live meanwhile", async (t) => {
  const { client, calls } = await setup(t);
  const list = client.liveList(AccountSchema);
  const seen = watch(list);
  const oldList = await calls.next();
  assert.equal(oldList.input(SubscribeListRequestSchema).linearizable, false);
  oldList.send(ListEventSchema, { rows: [row(0, "a")] });
  await list.until();

  const synced = client.sync();
  const newList = await calls.next();
  const { linearizable, after } = newList.input(SubscribeListRequestSchema);
  assert.deepEqual([linearizable, { ...after }], [true, { a: "a" }]);
  oldList.send(ListEventSchema, { removed: ["a"] }); // the new stream's update would not apply to the result
  newList.send(ListEventSchema, { rows: [row(1, "b")], more: true });
  await once(oldList.response, "close");
  assert.ok(await isPending(synced));
  newList.send(ListEventSchema, {});
  await synced;
  assert.deepEqual(seen.values, ["live a", "live a b"]);
});

test("sync returns although the write has changed nothing, and notifies no listener", async (t) => {
  const { client, calls } = await setup(t);
  const query = client.liveQuery(Bank.method.inspect, { id: "a" });
  (await calls.next()).send(QueryEventSchema, { response: account(1) });
  await query.until();
  const before = query.snapshot();
  const synced = client.sync();
  (await calls.next()).send(QueryEventSchema, { response: account(1) });
  await synced;
  assert.equal(query.snapshot(), before);
});

test("a live query asks for differences, and applies them to its last response", async (t) => {
  const { client, calls } = await setup(t);
  const query = client.liveQuery(Bank.method.inspect, { id: "a" });
  const call = await calls.next();
  const after = account(2);
  call.send(QueryEventSchema, { response: account(1) });
  await query.until();
  assert.ok(call.input(SubscribeQueryRequestSchema).differences);
  const pieces = [{ length: 1 }, { data: after.value.slice(1) }]; // both begin with the tag of the balance
  call.send(QueryEventSchema, { difference: { pieces } });
  await query.until((value) => value.balance === 2n);
  call.send(QueryEventSchema, { difference: { pieces: [{ offset: 1, length: after.value.length }] } });
  assert.equal((await failure(query.until(() => false))).code, Code.Internal);
});

test("sync does not trust a request that precedes it, and concurrent calls share the next", async (t) => {
  const { client, calls } = await setup(t);
  const instance = client.liveInstance(AccountSchema, "a");
  const early = await calls.next();
  const all = [client.sync(), client.sync(), client.sync()];
  early.send(InstanceEventSchema, change(1));
  const late = await calls.next();
  assert.ok(await isPending(Promise.race(all)));
  late.send(InstanceEventSchema, change(2));
  await Promise.all(all);
  assert.equal(instance.snapshot().row?.version, 2n);
});

test("sync outlasts a failed attempt, and ends with its deadline or with the subscription", async (t) => {
  const { client, calls } = await setup(t);
  const list = client.liveList(AccountSchema);
  (await calls.next()).send(ListEventSchema, {});
  await list.until();
  const synced = client.sync();
  (await calls.next()).drop();
  assert.equal((await calls.next()).input(SubscribeListRequestSchema).linearizable, true);
  assert.equal((await failure(client.sync({ timeoutMs: 1 }))).code, Code.DeadlineExceeded);
  assert.ok(await isPending(synced));
  list.close();
  await synced;
  await client.sync();
});

test("sync waits for the writes that were called before it, even if they fail, but not for later ones", async (t) => {
  const { client, calls } = await setup(t);
  const bank = client.service(Bank);
  const list = client.liveList(AccountSchema);
  (await calls.next()).send(ListEventSchema, {});
  await list.until();
  const earlier = Promise.all([bank.deposit({}), failure(bank.deposit({}))]);
  const synced = client.sync();
  const later = bank.deposit({});
  const nextWrite = async () => {
    const call = await calls.next();
    assert.ok(call.key, "the list was refreshed before the writes had ended");
    return call;
  };
  (await nextWrite()).send(AccountSchema, {});
  (await nextWrite()).fail({ code: Code.FailedPrecondition, info: { txn_id: "t" } });
  await earlier;
  const both = [await calls.next(), await calls.next()];
  both.find(({ key }) => !key)?.send(ListEventSchema, { rows: [row(0, "a")] });
  await synced;
  assert.equal(list.snapshot().rows.length, 1);
  both.find(({ key }) => key)?.send(AccountSchema, {});
  await later;
});

test("sync does not wait for a list that needs a sign-in, until there has been one", async (t) => {
  let token: string | undefined;
  const { client, calls } = await setup(t, { token: () => token });
  const list = client.liveList(AccountSchema);
  const anonymous = await calls.next();
  const early = client.sync();
  anonymous.fail({ code: Code.Unauthenticated });
  await early;
  await client.sync();

  token = "t";
  client.tokenChanged();
  (await calls.next()).send(ListEventSchema, {});
  await list.until();
  const synced = client.sync();
  const call = await calls.next();
  assert.ok(await isPending(synced));
  call.send(ListEventSchema, {});
  await synced;
});

test("a list that is opened after a write asks to see it", async (t) => {
  const { client, calls } = await setup(t);
  client.session.join("t1");
  client.liveList(AccountSchema);
  assert.equal((await calls.next()).input(SubscribeListRequestSchema).linearizable, true);
});

test("a stale list keeps its rows, and is live again when a heartbeat says so", async (t) => {
  const { client, calls } = await setup(t);
  const seen = watch(client.liveList(AccountSchema));
  const stale = { heartbeat: true, stale: true };
  (await calls.next()).send(ListEventSchema, { rows: [row(0, "a")] }, stale, stale, { rows: [row(1, "b")] }, { heartbeat: true });
  for (const want of ["live a", "stale a", "stale a b", "live a b"]) {
    assert.equal(await seen.next(), want);
  }
});

test("a subscription outlasts an internal error, and can be stale", async (t) => {
  const { client, calls } = await setup(t);
  const seen = new Queue<string>();
  client.liveInstance(AccountSchema, "a").subscribe(({ state, row }) => seen.push(`${state} ${row?.version}`));
  (await calls.next()).fail({ code: Code.Internal, reason: "INTERNAL" });
  (await calls.next()).send(InstanceEventSchema, change(1), { kind: InstanceEvent_Kind.HEARTBEAT, stale: true });
  for (const want of ["loading undefined", "loading undefined", "live 1", "stale 1"]) {
    assert.equal(await seen.next(), want);
  }
});

test("loadMore adds a page, and a refusal leaves the list as it was", async (t) => {
  const { client, calls } = await setup(t);
  const list = client.liveList(AccountSchema, { limit: 1 });
  const seen = watch(list);
  const next = async (want: number) => {
    const call = await calls.next();
    assert.equal(call.input(SubscribeListRequestSchema).limit, want);
    return call;
  };
  (await next(1)).send(ListEventSchema, { rows: [row(0, "a")] });
  await list.until();
  const grown = Promise.all([list.loadMore(), list.loadMore()]);
  (await next(2)).send(ListEventSchema, { rows: [row(1, "b")] });
  await grown;

  const refused = failure(list.loadMore(5));
  (await next(7)).fail({ code: Code.ResourceExhausted, reason: "LIST_TOO_LARGE" });
  (await next(2)).send(ListEventSchema, {});
  assert.equal((await refused).reason, "LIST_TOO_LARGE");
  assert.deepEqual([seen.values, list.snapshot().hasMore], [["live a", "live a b"], true]);

  const last = list.loadMore();
  (await next(3)).send(ListEventSchema, {});
  await last;
  assert.equal(list.snapshot().hasMore, false);
  await list.loadMore();
});

test("a long list resumes with a request of limited size, and loses no row", async (t) => {
  const { client, calls } = await setup(t);
  const rows = Array.from({ length: 2000 }, (_, i) => row(i, String(i).padStart(100, "0")));
  const list = client.liveList(AccountSchema, { limit: rows.length });
  (await calls.next()).send(ListEventSchema, { rows });
  await list.until();
  const synced = client.sync();
  const call = await calls.next();
  const { after } = call.input(SubscribeListRequestSchema);
  assert.equal(Object.keys(after).length, Math.floor((256 << 10) / 200));
  call.send(ListEventSchema, { rows: rows.filter(({ key }) => !(key in after)) });
  await synced;
  assert.deepEqual(list.snapshot().rows.map(({ key }) => key), rows.map(({ key }) => key));
});
