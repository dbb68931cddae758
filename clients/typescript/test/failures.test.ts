import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { Code, CommittedError, EdgeError, isRecorded, UnknownOutcomeError } from "../src/index.js";
import { setup } from "./fake.js";
import { AccountSchema, Bank } from "./gen/test_pb.js";

/** Row is a row of the table that the Go client runs too. Its failures_test.go describes the fields. */
interface Row {
  name: string;
  method?: "read" | "admin" | "stream" | "outcome";
  key?: string;
  attempts: { do: string; status?: number; code?: string; reason?: string; details?: Record<string, string>; retryMs?: number }[];
  edges: number[];
  code?: string;
  unknown: boolean;
  committed?: string;
}

const table = new URL("../../../../pkg/edge/client/testdata/failures.json", import.meta.url); // from build/test

/** codeOf converts the name of a gRPC code, such as NOT_FOUND. */
function codeOf(name = ""): Code {
  const camel = name.toLowerCase().replace(/(?:^|_)(.)/g, (_, initial: string) => initial.toUpperCase());
  return Code[camel.replace("Cancelled", "Canceled") as keyof typeof Code] ?? assert.fail(`${name} is not a code`);
}

for (const row of JSON.parse(readFileSync(table, "utf8")) as Row[]) {
  test(`failure: ${row.name}`, async (t) => {
    const { client, calls } = await setup(t);
    const admin = { ...Bank.method.deposit, parent: { ...Bank, typeName: "rkcy.admin.v1.Bank" } };
    await client.newIdempotencyKey(); // asks for the time, which must not use up a short timeout
    const caller = new AbortController();
    const timeoutMs = row.attempts.some((attempt) => attempt.do === "freeze") ? 1_000 : undefined;
    const { signal } = caller;
    const unary = (method: typeof Bank.method.get) => client.unary(method, signal, timeoutMs, { "idempotency-key": row.key ?? "" }, {});
    const start: () => Promise<unknown> = {
      write: () => unary(Bank.method.deposit),
      read: () => unary(Bank.method.get),
      admin: () => unary(admin),
      stream: () => client.liveList(AccountSchema, {}, { signal }).until(),
      outcome: () => client.outcome("t", { signal }),
    }[row.method ?? "write"];
    const result = start().then(
      () => undefined,
      (error) => (error instanceof EdgeError ? error : assert.fail(error)),
    );

    const edges = [];
    const keys = new Set<string | undefined>();
    for (const attempt of row.attempts) {
      const call = await calls.next();
      edges.push(call.edge);
      keys.add(call.key);
      if (edges.length === 3 && row.method !== "stream" && row.method !== "outcome") {
        t.mock.method(performance, "now", () => 1e9); // the Go client has three attempts, and this one has a deadline
      }
      const fail = () => call.fail({ code: codeOf(attempt.code), reason: attempt.reason, info: attempt.details, retryMs: attempt.retryMs });
      const actions: Record<string, () => unknown> = {
        succeed: () => call.send(AccountSchema, {}),
        fail,
        drop: () => call.drop(),
        page: () => call.page(attempt.status ?? 0),
        "proxy error": () => call.response.writeHead(400, { "content-type": "application/json" }).end(JSON.stringify({ code: attempt.code?.toLowerCase() })),
        freeze: () => {},
        cancel: () => caller.abort(),
        "fail and cancel": () => [fail(), setTimeout(() => caller.abort(), 20)],
      };
      (actions[attempt.do] ?? assert.fail(attempt.do))();
    }
    const error = await result;
    const next = client.service(Bank).get({});
    const call = await calls.next();
    call.send(AccountSchema, {});
    await next;

    assert.deepEqual([...edges, call.edge], row.edges);
    const [key] = keys;
    assert.equal(keys.size, 1);
    assert.ok(row.method || (row.key ? key === row.key : key), `the key is ${key}`);
    if (row.code) {
      assert.equal(error?.code, row.code === "OK" ? undefined : codeOf(row.code));
    }
    assert.equal(error instanceof UnknownOutcomeError, row.unknown);
    assert.equal(error instanceof CommittedError && isRecorded(error) ? error.txnId : undefined, row.committed);
    if (error instanceof UnknownOutcomeError) {
      assert.deepEqual([error.idempotencyKey, error.retryAfterMs], [row.method ? undefined : key, undefined]);
    }
  });
}
