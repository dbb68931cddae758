import { type DescMethod, getOption, type Message } from "@bufbuild/protobuf";
import { reflect } from "@bufbuild/protobuf/reflect";
import { MethodOptions_IdempotencyLevel } from "@bufbuild/protobuf/wkt";
import { http } from "./gen/google/api/annotations_pb.js";
import { Crud, crud, function$ } from "./gen/rkcy/v1/options_pb.js";

/**
 * newIdempotencyKey returns a UUIDv7 for the given time, by which processors recognize a new or an expired key. The
 * suffix declares that the key is random: the platform then rejects it from any caller but the first to use it.
 */
export function newIdempotencyKey(unixMs: number, partitionKey?: string): string {
  const bytes = crypto.getRandomValues(new Uint8Array(10));
  const random = Array.from(bytes, (b) => b.toString(16).padStart(2, "0")).join("");
  const time = Math.floor(unixMs).toString(16).padStart(12, "0");
  const variant = (8 + (parseInt(random.charAt(3), 16) & 3)).toString(16);
  const tag = partitionKey !== undefined && /^[ -|~]{1,128}$/.test(partitionKey) ? `{${partitionKey}}` : "";
  return `${tag}${time.slice(0, 8)}-${time.slice(8)}-7${random.slice(0, 3)}-${variant}${random.slice(4, 7)}-${random.slice(8)}#random`;
}

/** partitionKeyOf returns the value of the request's field that the method's option partition_key names, if any. */
export function partitionKeyOf(method: DescMethod, input: Message): string | undefined {
  const name = getOption(method, function$).partitionKey;
  const field = method.input.fields.find((f) => f.name === name);
  return field && String(reflect(method.input, input).get(field));
}

/** isRandomKey reports whether a key has the form that newIdempotencyKey gives it. */
export function isRandomKey(key: string): boolean {
  return /^(\{[^}]*\})?[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}#random$/.test(key);
}

/**
 * isReadOnly reports whether a method runs a read-only function or the built-in read, is marked NO_SIDE_EFFECTS, or has
 * only GET bindings. The edge has the same definition.
 */
export function isReadOnly(method: DescMethod): boolean {
  const runsRead = getOption(method, function$).readOnly || getOption(method, crud) === Crud.READ;
  if (runsRead || method.idempotency === MethodOptions_IdempotencyLevel.NO_SIDE_EFFECTS) {
    return true;
  }
  const rule = getOption(method, http);
  return [rule, ...rule.additionalBindings].every((binding) => binding.pattern.case === "get");
}

/** honorsKeys reports whether an idempotency key makes a method safe to repeat. The platform's own methods ignore keys. */
export function honorsKeys(method: DescMethod): boolean {
  return !method.parent.typeName.startsWith("rkcy.") && !isReadOnly(method);
}
