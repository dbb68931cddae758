import { type DescField, type DescMessage, isMessage, type Message, type MessageShape, toJson } from "@bufbuild/protobuf";
import { isWrapperDesc, type Timestamp, TimestampSchema } from "@bufbuild/protobuf/wkt";
import { Code } from "@connectrpc/connect";
import { concernName } from "./concern.js";
import { localError } from "./errors.js";
import { type KeyColumns, keyColumns } from "./key.js";

/** Query selects and sorts the instances of a Concern. It names the fields as the generated type does. */
export interface Query<Desc extends DescMessage> {
  /** By default, the list has every instance that the user may see. */
  filter?: Filter<Desc>;
  /** Ties are ordered by key, which is also the default order. */
  orderBy?: OrderBy<Desc>;
}

/**
 * Filter is a set of conditions that must all hold, such as `{ showId: id, "price <": 40 }`. The values may be
 * untrusted: they are quoted, and cannot choose the operator, which is part of the key.
 */
export type Filter<Desc extends DescMessage> = Optional<Condition<Named<Desc>>> & {
  readonly $and?: readonly Filter<Desc>[];
  readonly $or?: readonly Filter<Desc>[];
  readonly $not?: Filter<Desc>;
} & Partial<Unchecked>;

/** OrderBy is a sort order, such as `"price"` or `["score desc", "name"]`. */
export type OrderBy<Desc extends DescMessage> = Term<Named<Desc>> | readonly Term<Named<Desc>>[] | Unchecked;

interface Unchecked {
  /** Text in the syntax of rkcy.edge.v1.ListRequest. It is sent as it is, so it must not contain untrusted input. */
  readonly $unchecked: string;
}

type Entry<Key extends string = string, Value = unknown> = { key: Key; value: Value };

/** Optional is the object type that may have any of the entries E. */
type Optional<E> = { readonly [One in E as One extends Entry ? One["key"] : never]?: One extends Entry ? One["value"] : never };

/** Named has an Entry for each field and each key column that a query can name. */
type Named<Desc extends DescMessage> = Field<MessageShape<Desc>> | Field<KeyColumns<Desc>>;

/** Field has an Entry with the path and the type of each field of a message, including nested ones. */
type Field<T, Prefix extends string = ""> = {
  [Name in Exclude<keyof T & string, keyof Message>]: Member<NonNullable<T[Name]>, Prefix, Name>;
}[Exclude<keyof T & string, keyof Message>];

// The fields of a oneof are named like any other field of their message.
type Member<V, Prefix extends string, Name extends string> = { case: undefined } extends V
  ? V extends { case: infer Case extends string; value: infer Value } ? WithNested<Value, `${Prefix}${Case}`> : never
  : WithNested<V, `${Prefix}${Name}`>;

// The depth is limited because a message may contain itself. A nested time is stored as JSON, and cannot be compared.
type WithNested<V, Path extends string> =
  | Entry<Path, Path extends `${string}.${string}` ? (V extends Timestamp ? Message : V) : V>
  | (Path extends `${string}.${string}.${string}.${string}` ? never
    : V extends Message<`google.protobuf.${string}`> ? never
    : V extends Message ? Field<V, `${Path}.`> : never);

type Scalar = string | number | bigint | boolean;
type Comparable = Scalar | Timestamp;
type Operand<V> = V extends bigint ? bigint | number : V extends Timestamp ? Timestamp | Date : V;

/** Condition has an Entry for each condition that the fields F allow. */
type Condition<F> = F extends Entry<infer Path, infer V>
  ? | Entry<`${Path} isSet`, boolean>
    | ([V] extends [Comparable] ? Entry<Path | `${Path} ${"!=" | "<" | "<=" | ">" | ">="}`, Operand<V>> : never)
    | ([V] extends [Comparable] ? Entry<`${Path} in`, readonly Operand<V>[]> : never)
    | (V extends string ? Entry<`${Path} startsWith`, string> : never)
    | (V extends (infer Element extends Scalar)[] ? Entry<`${Path} contains`, Operand<Element>> : never)
  : never;

type Term<F> = F extends Entry<infer Path, Comparable> ? Path | `${Path} ${"asc" | "desc"}` : never;

/** queryText translates a query into the fields of a request. It throws InvalidArgument if it cannot. */
export function queryText<Desc extends DescMessage>(
  schema: Desc,
  { filter, orderBy }: Query<Desc>,
): { concern: string; filter: string; orderBy: string } {
  return { concern: concernName(schema), filter: filterText(schema, filter ?? {}), orderBy: orderText(schema, orderBy ?? []) };
}

function orderText(schema: DescMessage, order: string | readonly string[] | Unchecked): string {
  if (typeof order === "object" && "$unchecked" in order) {
    return order.$unchecked;
  }
  const terms = [order].flat().map((term) => {
    const [path, direction] = resolve(schema, term);
    if (!["", "asc", "desc"].includes(direction)) {
      throw invalid(`the order "${term}" must be one field, optionally followed by asc or desc; use an array for several`);
    }
    return direction === "desc" ? `${path} desc` : path;
  });
  return terms.join(", ");
}

function filterText(schema: DescMessage, filter: unknown): string {
  if (typeof filter !== "object" || filter === null) {
    throw invalid(`a filter must be an object, such as { owner: "ann" }, but is ${String(filter)}`);
  }
  return Object.entries(filter)
    .map(([key, value]) => conditionText(schema, key, value))
    .join(" AND ");
}

function conditionText(schema: DescMessage, key: string, value: unknown): string {
  // Ignoring an undefined value, or an empty group, would select more instances than the caller meant to.
  if (value === undefined || value === null) {
    throw invalid(`"${key}" is ${value}; give it a value, or leave it out of the filter`);
  }
  const group = (text: string) => {
    if (text === "") {
      throw invalid(`${key} needs at least one condition`);
    }
    return `(${text})`;
  };
  switch (key) {
    case "$and":
    case "$or":
      return group([value].flat().map((part) => group(filterText(schema, part))).join(key === "$or" ? " OR " : " AND "));
    case "$not":
      return `NOT ${group(filterText(schema, value))}`;
    case "$unchecked":
      return group(String(value));
  }
  const [path, operator] = resolve(schema, key);
  switch (operator) {
    case "":
    case "!=":
    case "<":
    case "<=":
    case ">":
    case ">=":
      return `${path} ${operator || "="} "${escaped(key, value)}"`;
    case "in":
      if (!Array.isArray(value)) {
        throw invalid(`"${key}" must be an array`);
      }
      return `${path} IN (${Array.from(value, (one) => `"${escaped(key, one)}"`).join(", ")})`;
    case "startsWith":
      return `${path} = "${escaped(key, value)}*"`;
    case "contains":
      return `${path}:"${escaped(key, value)}"`;
    case "isSet":
      if (typeof value !== "boolean") { // the text "false" would count as true
        throw invalid(`"${key}" must be true or false`);
      }
      return value ? `${path}:*` : `NOT ${path}:*`;
    default:
      throw invalid(`"${key}" has an unknown operator; use none for equality, or one of != < <= > >= in startsWith contains isSet`);
  }
}

/** resolve splits a text such as "homeTown.zipCode desc" into the path in the .proto file's spelling, and the rest. */
function resolve(schema: DescMessage, text: string): [path: string, rest: string] {
  const [path = "", ...rest] = text.split(" ");
  let fields: DescField[] = schema.fields;
  const columns = keyColumns(schema).filter((column) => !fields.some(({ localName }) => localName === column.localName));
  const column = columns.find(({ localName }) => localName === path);
  if (column) {
    return [column.name, rest.join(" ")];
  }
  let wrapped = false;
  const names = path.split(".").map((name) => {
    const field = fields.find(({ localName }) => localName === name);
    if (!field) {
      const known = [...fields, ...(name === path ? columns : [])].map(({ localName }) => localName);
      throw invalid(`${schema.name} has no field "${path}"; available fields: ${known.join(", ") || "none"}`);
    }
    fields = field.message?.fields ?? [];
    wrapped = field.message !== undefined && isWrapperDesc(field.message);
    return field.name;
  });
  if (wrapped && rest[0] !== "isSet") { // the generated type shows a StringValue as a string
    names.push("value");
  }
  return [names.join("."), rest.join(" ")];
}

/** escaped returns a value as it must appear between quotation marks. The edge parses it as the type of its field. */
function escaped(key: string, value: unknown): string {
  try {
    if (value instanceof Date) {
      return value.toISOString();
    }
    if (isMessage(value, TimestampSchema)) {
      return toJson(TimestampSchema, value);
    }
  } catch {
    throw invalid(`"${key}" is not a valid time`);
  }
  if (!["string", "number", "bigint", "boolean"].includes(typeof value)) {
    throw invalid(`"${key}" must be a string, a number, a boolean or a time; an operator belongs in the key, as in "price <"`);
  }
  // An unescaped "*" at the end would match a prefix.
  return String(value).replace(/["\\*]/g, "\\$&");
}

const invalid = (message: string) => localError(Code.InvalidArgument, `invalid query: ${message}`);
