import { type DescMessage, getOption, type MessageShape } from "@bufbuild/protobuf";
import { Code } from "@connectrpc/connect";
import { localError } from "./errors.js";
import { field } from "./gen/rkcy/v1/options_pb.js";

declare global {
  /** The columns of each composite key, by the full name of its message. "rkcy gen" adds them next to the message's type. */
  interface RocketcycleKeyColumns {}
}

/** KeyColumns has a property for each column of a Concern's composite key, in camel case. Other Concerns have none. */
export type KeyColumns<Desc extends DescMessage> =
  MessageShape<Desc>["$typeName"] extends infer Name extends keyof RocketcycleKeyColumns ? RocketcycleKeyColumns[Name] : {};

/** keyColumns returns the columns of a message's composite key in their order, or none if its key is not composite. */
export function keyColumns(schema: DescMessage): { name: string; localName: string }[] {
  const columns = schema.fields.map((f) => getOption(f, field).column).find((list) => list.length > 1) ?? [];
  return columns.map(({ name }) => ({ name, localName: name.replace(/_([a-z])/g, (_, letter: string) => letter.toUpperCase()) }));
}

/**
 * joinKey builds a composite key, as in `joinKey(MemberSchema, { org, user })`. The values may be untrusted, and may
 * contain any character, such as the slashes in the name of a user.
 */
export function joinKey<Desc extends DescMessage>(
  schema: Desc,
  values: { readonly [Name in keyof KeyColumns<Desc>]: KeyColumns<Desc>[Name] extends bigint ? bigint | number : string },
): string {
  const parts = requireColumns(schema).map(({ localName }) => {
    const value: unknown = values[localName as keyof typeof values];
    if (typeof value !== "string" && typeof value !== "bigint" && !Number.isSafeInteger(value)) {
      throw localError(Code.InvalidArgument, `the key of a ${schema.name} needs a string or an integer for ${localName}, not ${String(value)}`);
    }
    return escapePart(String(value));
  });
  return parts.join("/");
}

/** splitKey is the inverse of joinKey, but returns every value as text. It throws InvalidArgument for a malformed key. */
export function splitKey<Desc extends DescMessage>(schema: Desc, key: string): Record<keyof KeyColumns<Desc>, string> {
  const columns = requireColumns(schema);
  const parts = key.split("/").map((part) => part.replace(/%25|%2F/g, decodeURIComponent));
  if (parts.length !== columns.length || parts.map(escapePart).join("/") !== key) {
    throw localError(Code.InvalidArgument, `"${key}" is not a key of a ${schema.name}; build it with joinKey`);
  }
  return Object.fromEntries(columns.map(({ localName }, i) => [localName, parts[i]])) as Record<keyof KeyColumns<Desc>, string>;
}

/** escapePart does the same as txn.JoinKey in Go. */
const escapePart = (part: string) => part.replace(/[%/]/g, encodeURIComponent);

function requireColumns(schema: DescMessage) {
  const columns = keyColumns(schema);
  if (columns.length === 0) {
    throw localError(Code.InvalidArgument, `the key of a ${schema.name} has only one column; use its value as it is`);
  }
  return columns;
}
