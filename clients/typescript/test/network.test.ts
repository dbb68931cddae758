import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { ListEventSchema } from "../src/gen/rkcy/edge/v1/push_pb.js";
import { Code, type Config, EdgeClient, NotSentError, UnknownOutcomeError } from "../src/index.js";
import { account, edgeTime, failure, jwt, Queue, setup } from "./fake.js";
import { AccountSchema, Bank } from "./gen/test_pb.js";

/** Starts a client in a fake browser. While `browser.cut` is set, requests fail as they do there: without a cause. */
async function inBrowser(t: TestContext, config: Partial<Config> = {}) {
  const window = new EventTarget();
  const document = Object.assign(new EventTarget(), { visibilityState: "visible" });
  Object.assign(globalThis, { document, addEventListener: window.addEventListener.bind(window) });
  t.after(() => Object.assign(globalThis, { document: undefined, addEventListener: undefined }));
  const browser = {
    cut: false,
    failed: new Queue<string>(),
    wake: () => document.dispatchEvent(new Event("visibilitychange")),
    go(event: "online" | "offline") {
      browser.cut = event === "offline";
      window.dispatchEvent(new Event(event));
    },
  };
  const fetch: typeof globalThis.fetch = async (url, init) => {
    if (browser.cut) {
      browser.failed.push(String(url).replace(/.*\//, ""));
      throw new TypeError("Failed to fetch");
    }
    return globalThis.fetch(url, init);
  };
  const { client, calls } = await setup(t, { fetch, ...config });
  await client.now();
  return { client, calls, browser, bank: client.service(Bank) };
}

/** Opens a live list with one row, and returns the states that follow "live". */
async function openList({ client, calls }: Awaited<ReturnType<typeof setup>>) {
  const list = client.liveList(AccountSchema);
  const call = await calls.next();
  call.send(ListEventSchema, { rows: [{ key: "a", instance: account(1) }] });
  await list.until();
  const states = new Queue<string>();
  list.subscribe(({ state }) => states.push(state));
  await states.next();
  return { list, call, states };
}

test("an older edge gets writes one at a time in the order of their calls, and reads do not wait", async (t) => {
  const { client, calls } = await setup(t);
  const bank = client.service(Bank);
  const canceled = new AbortController();
  const [a, b, c, d] = [bank.deposit({ id: "a" }), failure(bank.deposit({ id: "b" })), failure(bank.deposit({ id: "c" }, canceled)), bank.deposit({ id: "d" })];
  assert.equal(client.connection.snapshot().waitingWrites, 4);
  const first = await calls.next();
  canceled.abort();
  assert.ok((await c) instanceof NotSentError);

  const read = bank.get({ id: "read" });
  (await calls.next()).send(AccountSchema, {});
  await read;
  first.drop();
  for (const id of ["a", "b", "d"]) {
    const call = await calls.next();
    assert.equal(call.input(AccountSchema).id, id);
    if (id === "b") {
      call.fail({ code: Code.FailedPrecondition, info: { txn_id: "t" } });
    } else {
      call.send(AccountSchema, {});
    }
  }
  await Promise.all([a, d]);
  assert.deepEqual([(await b) instanceof NotSentError, client.connection.snapshot().waitingWrites], [false, 0]);
});

test("an unknown outcome fails the waiting writes as not sent, but not later ones", async (t) => {
  const { client, calls } = await setup(t);
  const bank = client.service(Bank);
  const [first, second] = [failure(bank.deposit({})), failure(bank.deposit({}))];
  (await calls.next()).fail({ code: Code.Internal });
  assert.ok((await first) instanceof UnknownOutcomeError);
  const later = bank.deposit({ id: "later" });
  assert.deepEqual([(await second) instanceof NotSentError, (await second).code], [true, Code.Aborted]);
  const call = await calls.next();
  call.send(AccountSchema, {});
  await later;
  assert.equal(call.input(AccountSchema).id, "later");
});

test("a write outlasts any number of failures, and the page sees that it is offline", async (t) => {
  const { client, calls, browser, bank } = await inBrowser(t, { maxBackoffMs: 1 });
  const seen: string[] = [];
  client.connection.subscribe(({ offline, waitingWrites }) => seen.push(`${offline ? "offline" : "online"} ${waitingWrites}`));
  browser.cut = true;
  const result = bank.deposit({});
  assert.equal(await browser.failed.next(), "Deposit");
  for (let i = 0; i < 20; i++) {
    assert.equal(await browser.failed.next(), "GetTime");
  }
  browser.cut = false;
  for (let i = 0; i < 20; i++) {
    (await calls.next()).drop();
  }
  (await calls.next()).send(AccountSchema, {});
  await result;
  assert.deepEqual(seen, ["online 0", "online 1", "offline 1", "online 1", "online 0"]);
});

test("offline, a write fails as not sent at its deadline, or is sent as soon as the browser is online", async (t) => {
  const { client, calls, browser, bank } = await inBrowser(t, { backoffMs: 600_000 });
  browser.go("offline");
  assert.ok(client.connection.snapshot().offline);
  const [hurried, patient] = [failure(bank.deposit({}, { timeoutMs: 50 })), bank.deposit({})];
  assert.deepEqual([(await hurried) instanceof NotSentError, (await hurried).code], [true, Code.DeadlineExceeded]);
  assert.ok(!browser.failed.values.includes("Deposit"));
  browser.go("online");
  (await calls.next()).send(AccountSchema, {});
  await patient;
  assert.ok(!client.connection.snapshot().offline);
});

test("a write whose connection is refused was not sent", async () => {
  const client = new EdgeClient({ urls: ["http://127.0.0.1:2"], timeoutMs: 2_000 }); // the port is privileged
  const error = await failure(client.service(Bank).deposit({}, { headers: { "idempotency-key": "k" } }));
  assert.deepEqual([error instanceof NotSentError, error.code], [true, Code.Unavailable]);
});

for (const winner of ["first", "second"] as const) {
  test(`a silent write is sent again, and the response to the ${winner} attempt counts`, async (t) => {
    const { client, calls } = await setup(t);
    await client.now();
    t.mock.timers.enable({ apis: ["setTimeout"] });
    const result = client.service(Bank).deposit({}, { timeoutMs: 0 });
    const first = await calls.next();
    t.mock.timers.tick(600_000);
    t.mock.timers.reset();
    const second = await calls.next();
    ({ first, second })[winner].send(AccountSchema, { balance: 1n });
    assert.deepEqual([(await result).balance, second.key], [1n, first.key]);
  });
}

test("waking up replaces only connections that have missed a heartbeat, and coming online replaces all", async (t) => {
  const started = await inBrowser(t);
  const { calls, browser, bank } = started;
  const { list, call, states } = await openList(started);
  browser.wake();
  call.send(ListEventSchema, { removed: ["a"] });
  assert.equal(await states.next(), "live");

  const sleep = () => {
    t.mock.method(Date, "now", () => edgeTime() + 60_000);
    browser.wake();
  };
  for (const interrupt of [() => browser.go("online"), sleep]) {
    const written = bank.deposit({});
    const { key } = await calls.next();
    interrupt();
    assert.equal(await states.next(), "reconnecting");
    const replacements = [await calls.next(), await calls.next()];
    replacements.find((call) => call.key === key)?.send(AccountSchema, {});
    replacements.find((call) => call.key === undefined)?.send(ListEventSchema, {});
    await Promise.all([written, list.until()]);
    states.values.length = 0;
  }
});

test("without a token, a list is anonymous; it follows a sign-in and a sign-out, and ignores a new token", async (t) => {
  let token: string | undefined;
  const started = await setup(t, { token: () => token });
  const { client, calls } = started;
  const { list, call, states } = await openList(started);
  assert.equal(call.headers.authorization, undefined);

  token = jwt({ sub: "ann", exp: 1 });
  client.tokenChanged();
  const signedIn = await calls.next();
  assert.equal(signedIn.headers.authorization, `Bearer ${token}`);

  token = jwt({ sub: "ann", exp: 2 });
  client.tokenChanged();
  const read = client.service(Bank).get({});
  const renewed = await calls.next();
  renewed.send(AccountSchema, {});
  await read;
  assert.equal(renewed.headers.authorization, `Bearer ${token}`);
  signedIn.send(ListEventSchema, { rows: [{ index: 1, key: "b", instance: account(1) }] });
  await list.until((rows) => rows.length === 2);

  token = undefined;
  client.tokenChanged();
  assert.equal((await failure(list.until(() => false))).code, Code.Unauthenticated);
  assert.deepEqual([states.values, list.snapshot().rows], [["live", "failed"], []]);
});

test("a list that needs a user waits for the sign-in, without asking the edge again", async (t) => {
  let asked = 0;
  const { client, calls } = await setup(t, { token: () => (++asked < 5 ? undefined : "t") });
  const list = client.liveList(AccountSchema);
  (await calls.next()).fail({ code: Code.Unauthenticated });
  const call = await calls.next();
  assert.deepEqual([call.headers.authorization, list.snapshot().state], ["Bearer t", "loading"]);
});

test("the edge's time is right after a long wait for the network, although the device's clock is fast", async (t) => {
  let waitedMs = 0;
  const real = performance.now.bind(performance);
  t.mock.method(Date, "now", () => edgeTime() + 100_000);
  t.mock.method(performance, "now", () => real() + waitedMs);
  const { client } = await setup(t, { fetch: (url, init) => ((waitedMs = 200_000), fetch(url, init)) });
  assert.ok((await client.now()) - edgeTime() < 1_000);
});

test("a write in transit has an unknown outcome if it is canceled because another call could not connect", async (t) => {
  const { client, calls } = await setup(t);
  const group = new AbortController();
  const result = failure(client.service(Bank).deposit({}, group));
  await calls.next();
  group.abort(await fetch("http://127.0.0.1:2").catch((refused) => refused));
  assert.ok((await result) instanceof UnknownOutcomeError);
});

test("a sign-out clears a list even while the device is offline", async (t) => {
  let token: string | undefined = "t";
  const started = await inBrowser(t, { token: () => token });
  const { list, states } = await openList(started);
  started.browser.go("offline");
  assert.equal(await states.next(), "reconnecting");
  token = undefined;
  started.client.tokenChanged();
  assert.equal((await failure(list.until())).code, Code.Unauthenticated);
  assert.deepEqual(list.snapshot().rows, []);
});

test("a sign-out does not wait for a token function that hangs", async (t) => {
  let token: string | undefined | Promise<string> = "t";
  const started = await inBrowser(t, { token: () => token });
  const { list } = await openList(started);
  token = new Promise(() => {});
  started.client.tokenChanged();
  token = undefined;
  started.client.tokenChanged();
  await new Promise(setImmediate);
  assert.deepEqual([list.snapshot().state, list.snapshot().rows], ["failed", []]);
});

test("a sign-out ends the writes that wait for the network, so the next user does not send them", async (t) => {
  let token: string | undefined = "ann";
  const { client, calls, browser } = await inBrowser(t, { token: () => token });
  const sent = failure(client.service(Bank).deposit({}));
  const waiting = failure(client.service(Bank).deposit({}));
  await calls.next();
  browser.go("offline");
  token = undefined;
  client.tokenChanged();
  await new Promise(setImmediate);
  assert.equal(client.connection.snapshot().waitingWrites, 0);
  assert.ok((await sent) instanceof UnknownOutcomeError);
  assert.ok((await waiting) instanceof NotSentError);
});
