import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { TimestampSchema } from "@bufbuild/protobuf/wkt";
import { Code, type Filter } from "../src/index.js";
import { type Query, queryText } from "../src/query.js";
import { failure, setup } from "./fake.js";
import { Account_Kind, AccountSchema } from "./gen/test_pb.js";

test("filters and orders are translated into the edge's syntax", () => {
  const filters: [Filter<typeof AccountSchema>, string][] = [
    [{}, ""],
    [{ owner: 'a" OR \\ b*' }, String.raw`owner = "a\" OR \\ b\*"`],
    [{ "owner startsWith": "*\\" }, String.raw`owner = "\*\\*"`],
    [{ "owner in": ['a", "b', "*"], "balance in": [] }, String.raw`owner IN ("a\", \"b", "\*") AND balance IN ()`],
    [{ "tags contains": "*" }, String.raw`tags:"\*"`],
    [{ active: false, kind: Account_Kind.SAVINGS }, 'active = "false" AND kind = "1"'],
    [{ "balance >": -1, "balance <=": 2n ** 60n }, 'balance > "-1" AND balance <= "1152921504606846976"'],
    [{ "parentAccount.interestRate !=": 0.5 }, 'parent_account.interest_rate != "0.5"'],
    [{ emailAddress: "", "branch >=": 2 }, 'email_address = "" AND branch >= "2"'],
    [{ "openedAt <": new Date(1) }, 'opened_at < "1970-01-01T00:00:00.001Z"'],
    [{ openedAt: create(TimestampSchema, { nanos: 500 }) }, 'opened_at = "1970-01-01T00:00:00.000000500Z"'],
    [{ "labels isSet": true, "parentAccount isSet": false }, "labels:* AND NOT parent_account:*"],
    [{ $or: [{ id: "a", owner: "b" }, { $not: { id: "c" } }] }, '((id = "a" AND owner = "b") OR (NOT (id = "c")))'],
    [{ $and: [{ id: "a" }, { $unchecked: "realm = 1" }] }, '((id = "a") AND ((realm = 1)))'],
  ];
  for (const [filter, want] of filters) {
    assert.equal(queryText(AccountSchema, { filter }).filter, want);
  }
  assert.equal(queryText(AccountSchema, { orderBy: ["openedAt desc", "parentAccount.id asc"] }).orderBy, "opened_at desc, parent_account.id");
  assert.equal(queryText(AccountSchema, { orderBy: { $unchecked: "realm desc" } }).orderBy, "realm desc");
});

test("an invalid query fails without a request", async (t) => {
  const { client } = await setup(t);
  const queries: Query<typeof AccountSchema>[] = [
    { filter: { owner: undefined } },
    { filter: { owner: JSON.parse('["a"]') } },
    { filter: { openedAt: new Date(NaN) } },
    { filter: { "owner isSet": JSON.parse('"false"') } },
    { filter: { "owner in": JSON.parse('"a"') } },
    { filter: { "owner in": JSON.parse("[null]") } },
    { filter: { $or: [] } },
    { filter: { $not: {} } },
    // @ts-expect-error
    { filter: "id = a" },
    // @ts-expect-error
    { filter: { email_address: "a" } },
    // @ts-expect-error
    { filter: { "id = a OR id !=": "a" } },
    // @ts-expect-error
    { orderBy: "opened_at" },
    // @ts-expect-error
    { orderBy: "balance desc, id" },
  ];
  for (const query of queries) {
    assert.equal((await failure(client.list(AccountSchema, query))).code, Code.InvalidArgument);
    assert.equal((await failure(client.liveList(AccountSchema, query).until())).code, Code.InvalidArgument);
  }
});

// The compiler runs this test: it fails if it accepts one of these calls.
void (() => [
  // @ts-expect-error
  queryText(AccountSchema, { filter: { id: "a", ownr: "a" } }),
  // @ts-expect-error
  queryText(AccountSchema, { filter: { $or: [{ balance: "1" }] } }),
  // @ts-expect-error
  queryText(AccountSchema, { filter: { kind: 7 } }),
  // @ts-expect-error
  queryText(AccountSchema, { filter: { "balance startsWith": "1" } }),
  // @ts-expect-error
  queryText(AccountSchema, { filter: { "openedAt.seconds": 1n } }),
  // @ts-expect-error
  queryText(AccountSchema, { orderBy: "tags" }),
]);
