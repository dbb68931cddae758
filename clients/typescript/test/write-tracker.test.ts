import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { create } from "@bufbuild/protobuf";
import { ConnectionStore } from "../src/connection.js";
import { fromTxnError, localError } from "../src/errors.js";
import { Code as TxnCode, ErrorSchema } from "../src/gen/rkcy/v1/txn_pb.js";
import { Code, CommittedError, NotSentError, UnknownOutcomeError } from "../src/index.js";
import { WriteTracker } from "../src/write-tracker.js";

test("a double click acts once, even if the first write has ended before the second click", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const tracker = new WriteTracker<[string], number>();
  const sent: string[] = [];
  const click = (seat: string) => tracker.run(new ConnectionStore(() => {}), (id) => Promise.resolve(sent.push(id)), [seat]);
  const first = click("A2");
  await click("A2");
  await setImmediate();
  t.mock.timers.tick(499);
  await click("A3");
  assert.deepEqual(tracker.snapshot(), { state: "done", busy: true, message: "", args: ["A2"], value: 1, error: undefined });
  t.mock.timers.tick(1);
  await first;
  assert.equal(tracker.snapshot().busy, false);
  void click("A3");
  assert.deepEqual(sent, ["A2", "A3"]);
});

test("a write is offline only while it waits, and stays busy until it ends", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const connection = new ConnectionStore(() => {});
  const tracker = new WriteTracker<[], void>();
  let answer = () => {};
  const ended = tracker.run(connection, () => new Promise((resolve) => (answer = resolve)), []);
  const states = [tracker.snapshot().state];
  for (const offline of [true, false]) {
    connection.update({ offline });
    states.push(tracker.snapshot().state);
  }
  t.mock.timers.tick(10_000);
  await setImmediate();
  assert.equal(tracker.snapshot().busy, true);
  answer();
  await ended;
  connection.update({ offline: true });
  assert.deepEqual([...states, tracker.snapshot().state], ["waiting", "offline", "waiting", "done"]);
});

test("each failure has the state that is true of it", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const silence = localError(Code.DeadlineExceeded, "no result within 30000 ms");
  const refusal = fromTxnError(create(ErrorSchema, { code: TxnCode.FAILED_PRECONDITION, message: "the seat is sold" }));
  for (const [error, state, message] of [
    [new NotSentError(silence), "not-sent", /nothing has changed/],
    [new UnknownOutcomeError(refusal, "key"), "unknown", /may have taken effect/],
    [silence, "unknown", /may have taken effect/],
    [new CommittedError(refusal), "done", /^$/],
    [refusal, "refused", /^the seat is sold$/],
    [new Error("enter a number"), "refused", /^enter a number$/],
  ] as const) {
    const tracker = new WriteTracker<[], never>();
    void tracker.run(new ConnectionStore(() => {}), () => Promise.reject(error), []);
    await setImmediate();
    assert.equal(tracker.snapshot().state, state, error.message);
    assert.match(tracker.snapshot().message, message);
  }
});
