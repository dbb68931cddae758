import assert from "node:assert/strict";
import { test } from "node:test";
import { Code, joinKey, splitKey } from "../src/index.js";
import { queryText } from "../src/query.js";
import { AccountSchema, MemberSchema, OrderLineSchema } from "./gen/test_pb.js";

test("a query names the columns of a key", () => {
  assert.equal(queryText(MemberSchema, { filter: { org: "a/b", "user startsWith": "x" } }).filter, 'org = "a/b" AND user = "x*"');
  const { filter, orderBy } = queryText(OrderLineSchema, { filter: { orderId: "a", "line >": 2, quantity: 1 }, orderBy: "line desc" });
  assert.equal(filter, 'order_id = "a" AND line > "2" AND quantity = "1"');
  assert.equal(orderBy, "line desc");
});

test("a key is escaped as in Go", () => {
  const org = "acme";
  const user = "https://id.example.com/|carol";
  const id = joinKey(MemberSchema, { org, user });
  assert.equal(id, "acme/https:%2F%2Fid.example.com%2F|carol"); // TestTeam of test/access adds this member
  assert.deepEqual(splitKey(MemberSchema, id), { org, user });

  const odd = joinKey(MemberSchema, { user: "%2F é", org: "" });
  assert.equal(odd, "/%252F é");
  assert.deepEqual(splitKey(MemberSchema, odd), { org: "", user: "%2F é" });
  assert.equal(joinKey(OrderLineSchema, { orderId: "a", line: 2 }), "a/2");
});

test("a malformed key is refused", () => {
  for (const call of [
    () => splitKey(MemberSchema, "acme/https://id.example.com/|carol"),
    () => splitKey(MemberSchema, "acme/100%"),
    () => joinKey(OrderLineSchema, { orderId: "a", line: 1.5 }),
    () => joinKey(AccountSchema, {}),
    // @ts-expect-error
    () => joinKey(MemberSchema, { org: "acme", name: "carol" }),
    // @ts-expect-error
    () => queryText(MemberSchema, { filter: { orgg: "acme" } }),
    // @ts-expect-error
    () => queryText(AccountSchema, { filter: { org: "acme" } }),
  ]) {
    assert.throws(call, { code: Code.InvalidArgument });
  }
});

// The compiler runs this test: it fails if it accepts one of these calls.
void (() => [
  // @ts-expect-error
  queryText(OrderLineSchema, { filter: { line: "1" } }),
  // @ts-expect-error
  joinKey(MemberSchema, { org: 1, user: "carol" }),
]);
