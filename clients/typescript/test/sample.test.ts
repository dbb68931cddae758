// These tests show that an edge accepts every condition and order that compiles. The compiler checks that the tables
// below list them all, this file that sample.txt has their text, and TestTypeScriptQueriesWorkInBothLists of
// internal/storage/pg runs that text. Set UPDATE=1 to rewrite sample.txt.
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { type Filter, type OrderBy, type Query, queryText } from "../src/query.js";
import { SampleSchema } from "./gen/sample_pb.js";

const texts = { id: "a", text: "a", maybeText: "a", left: "a", boxedText: "a" };
const scalars = {
  ...{ flag: true, small: 1, unsigned: 1, big: 1n, huge: 1n, single: 0.1, ratio: 0.1, color: 1, maybeSmall: 1 },
  ...{ boxedFlag: true, boxedHuge: 1n, boxedRatio: 0.1 },
};
const lists = { texts: "a", flags: true, smalls: 1, huges: 1n, singles: 0.1, colors: 1 };
const others = [
  ...(["raw", "maybeRaw", "right", "time", "span", "object", "anything", "boxedRaw"] as const),
  ...(["raws", "times", "children", "labels", "child"] as const),
];
const comparisons = ["", " !=", " <", " <=", " >", " >=", " in"] as const;

type Depth = "" | "child." | "child.child." | "child.child.child.";
type Ordered = `${Depth}${keyof typeof texts | keyof typeof scalars}` | "time";
type Listed =
  | `${Ordered}${(typeof comparisons)[number] | " isSet"}`
  | `${Depth}${keyof typeof texts} startsWith`
  | `${Depth}${keyof typeof lists} ${"contains" | "isSet"}`
  | `${Depth}${(typeof others)[number]} isSet`;

type Same<A, B> = [Exclude<A, B> | Exclude<B, A>] extends [never] ? true : { differ: Exclude<A, B> | Exclude<B, A> };
true satisfies Same<Exclude<keyof Filter<typeof SampleSchema>, `$${string}`>, Listed>;
true satisfies Same<Extract<OrderBy<typeof SampleSchema>, string>, `${Ordered}${"" | " asc" | " desc"}`>;

/** line returns the conditions on a field, and its order if it has one. */
function line(path: string, operators: readonly string[], value?: unknown): string {
  const conditions = operators.map((operator) => [path + operator, operator === " in" ? [value] : value]);
  const filter = Object.fromEntries([[`${path} isSet`, true], ...conditions]);
  const text = queryText(SampleSchema, { filter, orderBy: operators.includes(" <") ? `${path} desc` : [] } as Query<typeof SampleSchema>);
  return `${text.filter};${text.orderBy}\n`;
}

test("sample.txt has every condition and order that compiles", () => {
  const lines = ["", "child."].flatMap((depth) => [
    ...Object.entries(texts).map(([name, value]) => line(depth + name, [...comparisons, " startsWith"], value)),
    ...Object.entries(scalars).map(([name, value]) => line(depth + name, comparisons, value)),
    ...Object.entries(lists).map(([name, value]) => line(depth + name, [" contains"], value)),
    ...others.map((name) => line(depth + name, depth + name === "time" ? comparisons : [], new Date(1000))),
  ]);
  const file = new URL("../../test/sample.txt", import.meta.url);
  if (process.env.UPDATE) {
    writeFileSync(file, lines.join(""));
  }
  assert.equal(readFileSync(file, "utf8").replaceAll("\r", ""), lines.join(""));
});
