import assert from "node:assert/strict";
import { test } from "node:test";
import { ConnectError, createClient } from "@connectrpc/connect";
import { TransactionStatus_State as State, TransactionStatusSchema } from "../src/gen/rkcy/admin/v1/admin_pb.js";
import { concernName } from "../src/concern.js";
import { ListRequestSchema, ListResponseSchema, ReadRequestSchema, ReadResponseSchema } from "../src/gen/rkcy/edge/v1/read_pb.js";
import { Code as TxnCode } from "../src/gen/rkcy/v1/txn_pb.js";
import { newIdempotencyKey } from "../src/idempotency.js";
import { Code, Consistency, EdgeClient, EdgeError, UnknownOutcomeError } from "../src/index.js";
import { account, edgeTime, type Failure, failure, follow, jwt, setup } from "./fake.js";
import { AccountSchema, Bank, HTTPAuditLog2EntrySchema, RenamedSchema } from "./gen/test_pb.js";

const uuidV7 = /^[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}#random$/;

test("a lost response is retried at the next edge with the same key and request", async (t) => {
  const { client, calls } = await setup(t);
  const input = { id: "a", balance: 5n };
  const result = client.service(Bank).deposit(input);
  input.balance = 6n;
  const first = await calls.next();
  first.drop();
  const second = await calls.next();
  second.send(AccountSchema, { balance: 15n });
  assert.equal((await result).balance, 15n);
  assert.match(first.key ?? "", uuidV7);
  assert.deepEqual([first.edge, second.edge, second.key, second.input(AccountSchema).balance], [0, 1, first.key, 5n]);

  const next = createClient(Bank, client).deposit(input);
  const third = await calls.next();
  third.send(AccountSchema, {});
  await next;
  assert.equal(third.edge, 1);
  assert.notEqual(third.key, first.key);
});

test("only methods with side effects get a key, and the caller's key is kept", async (t) => {
  const { client, calls } = await setup(t);
  const keyOf = async (method: "deposit" | "unbound" | "get" | "check" | "inspect", headers?: HeadersInit) => {
    const result = client.service(Bank)[method]({}, { headers });
    const call = await calls.next();
    call.send(AccountSchema, {});
    await result;
    return call.key;
  };
  assert.equal(await keyOf("get"), undefined);
  assert.equal(await keyOf("check"), undefined);
  assert.equal(await keyOf("inspect"), undefined);
  assert.match((await keyOf("unbound")) ?? "", uuidV7);
  assert.match((await keyOf("deposit", { "Idempotency-Key": "" })) ?? "", uuidV7);
  assert.equal(await keyOf("deposit", { "Idempotency-Key": "mine" }), "mine");
});

const noFunds: Failure = { code: Code.FailedPrecondition, info: { txn_id: "t1" } };

test("a proxy's own page is a transport failure, for a request and for a stream", async (t) => {
  for (const status of [200, 401, 403, 404]) {
    let issued = 0;
    const { client, calls } = await setup(t, { token: () => `t${++issued}` });
    const result = client.service(Bank).deposit({});
    const first = await calls.next();
    first.page(status);
    const second = await calls.next();
    second.send(AccountSchema, {});
    await result;
    assert.deepEqual([second.edge, second.key, issued], [1, first.key, status === 401 ? 2 : 1]);

    const outcome = failure(follow(client));
    (await calls.next()).page(status);
    const reopened = await calls.next();
    reopened.fail({ code: Code.PermissionDenied, reason: "ROLE" });
    assert.deepEqual([reopened.edge, (await outcome).reason], [0, "ROLE"]);
  }
});

test("canceling leaves the outcome unknown only if the request was sent", async (t) => {
  const { client, calls } = await setup(t);
  const bank = client.service(Bank);
  const early = await failure(bank.deposit({}, { signal: AbortSignal.abort() }));
  assert.deepEqual([early.code, early instanceof UnknownOutcomeError], [Code.Canceled, false]);
  const result = failure(bank.deposit({}));
  await calls.next();
  client.close();
  assert.deepEqual([(await result).code, (await result) instanceof UnknownOutcomeError], [Code.Canceled, true]);
  assert.equal((await failure(bank.deposit({}))).rawMessage, "the client is closed");
});

test("a request is not in doubt while the client asks a frozen edge for the time", async () => {
  const fetch: typeof globalThis.fetch = (_, init) => new Promise((_, reject) => init?.signal?.addEventListener("abort", reject));
  const client = new EdgeClient({ urls: ["http://a", "http://b/"], timeoutMs: 10, fetch });
  const error = await failure(client.service(Bank).deposit({}));
  assert.deepEqual([error.code, error instanceof UnknownOutcomeError, client.url], [Code.DeadlineExceeded, false, "http://b"]);
});

test("a generated key begins with the method's partition key, and a caller's key is unchanged", async (t) => {
  const { client, calls } = await setup(t);
  const bank = client.service(Bank);
  for (const [send, want] of [
    [() => bank.open({ owner: "eu" }), /^\{eu\}[0-9a-f-]{36}#random$/],
    [() => bank.move({ contact: { case: "branch", value: 7 } }), /^\{7\}[0-9a-f-]{36}#random$/],
    [() => bank.open({}), uuidV7],
    [() => bank.open({ owner: "eu" }, { headers: { "idempotency-key": "mine" } }), /^mine$/],
  ] as const) {
    const result = send();
    const first = await calls.next();
    first.drop();
    const retry = await calls.next();
    retry.send(AccountSchema, {});
    await result;
    assert.match(first.key ?? "", want);
    assert.equal(retry.key, first.key);
  }
});

test("keys are dated by the edge's clock, however the device's is set", async (t) => {
  const { client, calls } = await setup(t);
  let skewMs = 0;
  t.mock.method(Date, "now", () => edgeTime() + skewMs);
  for (const hours of [-25, 25, 0]) {
    skewMs = hours * 3_600_000;
    const result = client.service(Bank).deposit({});
    const call = await calls.next();
    call.send(AccountSchema, {});
    await result;
    for (const key of [call.key ?? "", await client.newIdempotencyKey()]) {
      assert.ok(Math.abs(parseInt(key.replace("-", "").slice(0, 12), 16) - edgeTime()) < 3_600_000, `${key} at ${hours} h`);
    }
  }
});

// The edge rejects a random key from another caller. With any other key, that caller's request would be a new one.
test("a request in doubt gets a new token only if its key is random", async (t) => {
  let issued = 0;
  const { client, calls } = await setup(t, { token: () => `t${++issued}` });
  const random = client.service(Bank).deposit({});
  (await calls.next()).drop();
  (await calls.next()).fail({ code: Code.Unauthenticated });
  const renewed = await calls.next();
  renewed.send(AccountSchema, {});
  await random;
  assert.equal(renewed.headers.authorization, "Bearer t2");

  const own = failure(client.service(Bank).deposit({}, { headers: { "idempotency-key": "order-1" } }));
  (await calls.next()).page(401);
  const retry = await calls.next();
  retry.fail({ code: Code.Unauthenticated });
  assert.deepEqual([retry.headers.authorization, (await own) instanceof UnknownOutcomeError], ["Bearer t2", true]);
});

test("a retry delay beyond the deadline fails the call with the edge's details", async (t) => {
  const { client, calls } = await setup(t);
  const result = failure(client.service(Bank).deposit({}));
  (await calls.next()).fail({ code: Code.ResourceExhausted, reason: "CALLER_LIMIT", info: { caller: "user:*" }, retryMs: 3_600_000 });
  const error = await result;
  assert.deepEqual([error.reason, error.info["caller"], error.retryAfterMs], ["CALLER_LIMIT", "user:*", 3_600_000]);
  assert.ok(error instanceof ConnectError);
  assert.ok(!(new ConnectError("other") instanceof EdgeError));
});

test("a request that cannot be encoded is not sent", async (t) => {
  const { client } = await setup(t);
  assert.equal((await failure(client.service(Bank).deposit({ balance: 2n ** 70n }))).code, Code.InvalidArgument);
});

test("concurrent calls share one refresh, and a second rejection is final", async (t) => {
  const requests: boolean[] = [];
  const { client, calls } = await setup(t, { ordered: false, token: async ({ refresh }) => `t${requests.push(refresh)}` });
  const results = Promise.all([client.service(Bank).deposit({}), client.service(Bank).deposit({})]);
  for (const call of [await calls.next(), await calls.next()]) {
    assert.equal(call.headers.authorization, "Bearer t1");
    call.fail({ code: Code.Unauthenticated });
  }
  for (const call of [await calls.next(), await calls.next()]) {
    assert.equal(call.headers.authorization, "Bearer t2");
    call.send(AccountSchema, {});
  }
  await results;
  assert.deepEqual(requests, [false, true]);

  const result = failure(client.service(Bank).deposit({}));
  (await calls.next()).fail({ code: Code.Unauthenticated });
  (await calls.next()).fail({ code: Code.Unauthenticated });
  assert.equal((await result).code, Code.Unauthenticated);
});

test("a request is not repeated with the token of another user", async (t) => {
  const tokens = [jwt({ sub: "zoë", exp: 1 }), jwt({ sub: "zoë", exp: 2 }), jwt({ sub: "bob" })];
  const { client, calls } = await setup(t, { token: () => tokens.shift() ?? "opaque" });
  const renewed = client.service(Bank).deposit({});
  (await calls.next()).fail({ code: Code.Unauthenticated });
  (await calls.next()).send(AccountSchema, {});
  await renewed;

  const result = failure(client.service(Bank).deposit({}));
  (await calls.next()).drop();
  (await calls.next()).fail({ code: Code.Unauthenticated });
  assert.ok((await result) instanceof UnknownOutcomeError);
  assert.match((await result).message, /another user/);
  assert.match((await failure(client.service(Bank).get({}))).message, /another user/);
});

test("the same subject at another issuer is another user", async (t) => {
  const tokens = [jwt({ iss: "https://a.example", sub: "1001" }), jwt({ iss: "https://b.example", sub: "1001" })];
  const { client, calls } = await setup(t, { token: () => tokens.shift() });
  const result = failure(client.service(Bank).get({}));
  (await calls.next()).fail({ code: Code.Unauthenticated });
  assert.match((await result).message, /another user/);
});

test("nothing is sent if the token provider fails or hangs", async (t) => {
  const cause = new ConnectError("the identity provider is down", Code.Unavailable);
  const failing = await setup(t, { token: () => Promise.reject(cause), timeoutMs: 1_000 });
  const error = await failure(failing.client.service(Bank).deposit({}));
  assert.deepEqual([error.code, error.cause, error instanceof UnknownOutcomeError], [Code.Unavailable, cause, false]);
  const hanging = await setup(t, { token: () => new Promise(() => {}), timeoutMs: 10 });
  const late = await failure(hanging.client.service(Bank).deposit({}));
  assert.deepEqual([late.code, late instanceof UnknownOutcomeError], [Code.DeadlineExceeded, false]);
});

test("reads and lists name the latest writes, including failed ones", async (t) => {
  const { client, calls } = await setup(t);
  for (const [method, ids] of [["deposit", "t1, t2"], ["get", "read"]] as const) {
    const result = failure(client.service(Bank)[method]({}));
    const call = await calls.next();
    call.response.setHeader("Rkcy-Txn-Id", ids);
    call.fail(noFunds);
    await result;
  }
  const written = client.service(Bank).deposit({});
  let call = await calls.next();
  call.response.setHeader("Rkcy-Txn-Id", "t3");
  call.send(AccountSchema, {});
  await written;

  const read = client.read(AccountSchema, ["a", "b"]);
  call = await calls.next();
  assert.equal(call.input(ReadRequestSchema).concern, "account");
  assert.deepEqual(client.session.ids(), ["t1", "t2", "t3"]);
  call.send(ReadResponseSchema, { results: [{ key: "a", version: 2n, instance: account(7) }, { key: "b" }] });
  assert.deepEqual((await read).map((row) => row?.value.balance), [7n, undefined]);

  for (const [level, want] of [[undefined, 3], [Consistency.EVENTUAL, 0]] as const) {
    const list = client.list(AccountSchema, { filter: { id: "a" }, consistency: level });
    call = await calls.next();
    assert.deepEqual([call.input(ListRequestSchema).filter, call.input(ListRequestSchema).after.length], ['id = "a"', want]);
    call.send(ListResponseSchema, { instances: [{ key: "a", instance: account(7) }] });
    assert.equal((await list).rows[0]?.key, "a");
  }

  client.session.join(...Array.from({ length: 63 }, (_, i) => `u${i}`));
  assert.deepEqual([client.session.ids().length, client.session.ids()[0]], [64, "t3"]);
});

test("an instance that cannot be read is an error, not an absence", async (t) => {
  const { client, calls } = await setup(t);
  const result = failure(client.read(AccountSchema, ["a"]));
  (await calls.next()).send(ReadResponseSchema, { results: [{ key: "a", error: { code: TxnCode.DATA_LOSS, details: { key: "a" } } }] });
  assert.deepEqual([(await result).code, (await result).reason, (await result).info["key"]], [Code.DataLoss, "DATA_LOSS", "a"]);
});

test("names and keys have the edge's syntax", () => {
  assert.deepEqual([HTTPAuditLog2EntrySchema, RenamedSchema].map(concernName), ["http_audit_log2_entry", "other"]);
  assert.match(newIdempotencyKey(1, "eu"), /^\{eu\}00000000-0001-[0-9a-f-]{22}#random$/);
  assert.match(newIdempotencyKey(1, "e}u"), uuidV7);
});

test("an invalid configuration is rejected", () => {
  for (const config of [{ urls: [] }, { urls: ["edge:11370"] }, { urls: ["http://edge"], timeoutMs: 0 }]) {
    assert.throws(() => new EdgeClient(config), RangeError);
  }
});

test("outcome waits until a transaction has ended, and its commit joins the session", async (t) => {
  const { client, calls } = await setup(t);
  const result = client.outcome("t2");
  (await calls.next()).send(TransactionStatusSchema, { state: State.UNKNOWN });
  (await calls.next()).drop();
  (await calls.next()).send(TransactionStatusSchema, { state: State.SLEEPING });
  const last = await calls.next();
  last.send(TransactionStatusSchema, { state: State.COMMITTED, originalTxnId: "t1" });
  assert.deepEqual([last.edge, (await result).state, client.session.ids()], [1, State.COMMITTED, ["t1"]]);
});
