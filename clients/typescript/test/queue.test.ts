import assert from "node:assert/strict";
import { once } from "node:events";
import { type TestContext, test } from "node:test";
import { create, fromBinary } from "@bufbuild/protobuf";
import { anyPack, durationFromMs } from "@bufbuild/protobuf/wkt";
import { ErrorInfoSchema, RetryInfoSchema } from "../src/gen/google/rpc/error_details_pb.js";
import { QueueResultSchema, QueueSchema } from "../src/gen/rkcy/edge/v1/envelope_pb.js";
import { Code, type Config, NotSentError, UnknownOutcomeError } from "../src/index.js";
import { type Call, type Failure, failure, setup } from "./fake.js";
import { AccountSchema, Bank } from "./gen/test_pb.js";

async function start(t: TestContext, config: Partial<Config> = {}) {
  // After a failed queue, the client pauses for less than the test needs for a request.
  const { client, calls } = await setup(t, { backoffMs: 0.001, ...config }, true);
  const bank = client.service(Bank);
  const deposit = (ids: string) => [...ids].map((id) => bank.deposit({ id }));
  return { client, calls, bank, deposit };
}

const idsOf = (call: Call) => call.input(QueueSchema).requests.map(({ body }) => fromBinary(AccountSchema, body).id).join("");
const keysOf = (call: Call) => call.input(QueueSchema).requests.map(({ idempotencyKey }) => idempotencyKey);

const begin = (call: Call) => call.send(QueueResultSchema, {});

function succeed(call: Call, last = false): void {
  call.send(QueueResultSchema, { last, response: { outcome: { case: "body", value: new Uint8Array() } } });
}

function refuse(call: Call, { code, info, retryMs }: Failure, last: boolean): void {
  const details = [anyPack(ErrorInfoSchema, create(ErrorInfoSchema, { reason: Code[code], metadata: info }))];
  if (retryMs !== undefined) {
    details.push(anyPack(RetryInfoSchema, create(RetryInfoSchema, { retryDelay: durationFromMs(retryMs) })));
  }
  call.send(QueueResultSchema, { last, response: { outcome: { case: "error", value: { code, details } } } });
}

/** Answers all requests of a queue with a success. */
function finish(call: Call): void {
  begin(call);
  keysOf(call).forEach((_, i, all) => succeed(call, i === all.length - 1));
}

test("100 queued writes take one round trip, and end in order", async (t) => {
  const { calls, deposit } = await start(t, { token: "secret" });
  const ended: number[] = [];
  const writes = deposit("x".repeat(100)).map((write, i) => write.then(() => ended.push(i)));
  const call = await calls.next();
  assert.deepEqual([new Set(keysOf(call)).size, call.headers.authorization, call.key], [100, "Bearer secret", undefined]);
  finish(call);
  await Promise.all(writes);
  assert.deepEqual(ended, [...writes.keys()]);
});

test("a recorded failure ends only its own write, and a temporary one brings the rest back", async (t) => {
  const { calls, deposit } = await start(t);
  const [a, b, c] = deposit("abc");
  const refused = failure(a!);
  const first = await calls.next();
  begin(first);
  refuse(first, { code: Code.FailedPrecondition, info: { txn_id: "t" } }, false);
  assert.deepEqual([(await refused).code, (await refused) instanceof UnknownOutcomeError], [Code.FailedPrecondition, false]);
  refuse(first, { code: Code.ResourceExhausted, retryMs: 1 }, true);
  const second = await calls.next();
  assert.deepEqual([idsOf(second), keysOf(second)], ["bc", keysOf(first).slice(1)]);
  finish(second);
  await Promise.all([b, c]);
});

test("after an unknown outcome, the writes that the edge has handed back were not sent", async (t) => {
  const { calls, deposit } = await start(t);
  const [a, b] = deposit("ab").map(failure);
  const call = await calls.next();
  begin(call);
  refuse(call, { code: Code.Internal }, true);
  assert.deepEqual([(await a) instanceof UnknownOutcomeError, (await b) instanceof NotSentError], [true, true]);
});

const breaks: Record<string, (call: Call) => void> = {
  "a broken connection": (call) => call.drop(),
  "an early end": (call) => call.response.end(),
  "an error of the edge": (call) => call.fail({ code: Code.PermissionDenied }),
};
for (const [cause, strike] of Object.entries(breaks)) {
  test(`after ${cause}, the unanswered writes are repeated in order, with their keys`, async (t) => {
    const { calls, deposit } = await start(t);
    const [a, ...rest] = deposit("abcd");
    const first = await calls.next();
    begin(first);
    succeed(first);
    await a;
    strike(first);
    const alone = await calls.next();
    assert.deepEqual([alone.edge, alone.input(AccountSchema).id, alone.key], [1, "b", keysOf(first)[1]]);
    alone.send(AccountSchema, {});
    const second = await calls.next();
    assert.deepEqual(keysOf(second), keysOf(first).slice(2));
    finish(second);
    await Promise.all(rest);
  });
}

test("a write that was once unanswered stays in doubt, even if another edge hands it back", async (t) => {
  const { calls, deposit } = await start(t);
  const [a, ...rest] = deposit("abc");
  const failures = rest.map(failure);
  (await calls.next()).page(502);
  (await calls.next()).send(AccountSchema, {});
  await a;
  const second = await calls.next();
  begin(second);
  refuse(second, { code: Code.PermissionDenied }, true); // the first edge may still run both
  for (const error of await Promise.all(failures)) {
    assert.ok(error instanceof UnknownOutcomeError && error.idempotencyKey);
  }
});

test("the writes of a silent queue do not each wait for it", async (t) => {
  const { calls, deposit } = await start(t, { idleMs: 300 });
  const writes = deposit("abc");
  const silent = await calls.next();
  const closed = once(silent.response, "close");
  (await calls.next()).send(AccountSchema, {});
  const second = await calls.next();
  assert.deepEqual(keysOf(second), keysOf(silent).slice(1));
  finish(second);
  await Promise.all([...writes, closed]);
});

test("a canceled write in a queue has an unknown outcome, and ends only the later ones", async (t) => {
  const { calls, bank, deposit } = await start(t);
  const controller = new AbortController();
  const [[a], b, [c]] = [deposit("a"), failure(bank.deposit({}, controller)), deposit("c").map(failure)];
  const call = await calls.next();
  const closed = once(call.response, "close");
  const [later] = deposit("d").map(failure);
  controller.abort();
  assert.deepEqual([(await b) instanceof UnknownOutcomeError, (await c) instanceof UnknownOutcomeError], [true, true]);
  assert.ok((await later) instanceof NotSentError);
  begin(call);
  succeed(call);
  await Promise.all([a, closed]);
});

test("a queue ends before a write that needs a request of its own", async (t) => {
  const { calls, bank, deposit } = await start(t);
  const writes = [...deposit("ab"), bank.deposit({ id: "c" }, { headers: { "x-own": "1" } }), ...deposit("de")];
  const first = await calls.next();
  finish(first);
  const alone = await calls.next();
  alone.send(AccountSchema, {});
  const second = await calls.next();
  finish(second);
  await Promise.all(writes);
  assert.deepEqual([idsOf(first), alone.headers["x-own"], idsOf(second)], ["ab", "1", "de"]);
});
