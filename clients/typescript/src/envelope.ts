import { create, type DescMessage, type DescMethodUnary, fromBinary, type MessageShape, toBinary } from "@bufbuild/protobuf";
import { durationFromMs } from "@bufbuild/protobuf/wkt";
import type { UnaryResponse } from "@connectrpc/connect";
import { fromStatus } from "./errors.js";
import { type Envelope, EnvelopeSchema, type Response } from "./gen/rkcy/edge/v1/envelope_pb.js";

/** A request above largeBytes would delay the others. A frame stays below frameBytes, and has at most maxItems. */
export const [largeBytes, frameBytes, maxItems] = [16 << 10, 32 << 10, 1024];

/** maxTimeoutMs is the longest timeout that an edge accepts. */
export const maxTimeoutMs = 24 * 3600_000;

/** envelopeHeaders lists the headers that an envelope can have, apart from its idempotency key. */
const envelopeHeaders = ["traceparent", "tracestate", "x-request-id", "if-match", "if-none-match", "prefer"];

/** CarrierBroken is the failure of a call whose socket or queue has broken. It says nothing about the call's effect. */
export class CarrierBroken extends Error {}

/**
 * toEnvelope returns a call in the form in which it can share a frame or a queue, or undefined if it is large or has
 * other headers. A timeout of 0 means the edge's default.
 */
export function toEnvelope<I extends DescMessage>(
  method: DescMethodUnary<I>,
  input: MessageShape<I>,
  header: Headers,
  timeoutMs: number,
): Envelope | undefined {
  const all: Record<string, string> = {};
  header.forEach((value, key) => (all[key] = value));
  const { "idempotency-key": idempotencyKey, ...headers } = all;
  const body = toBinary(method.input, input);
  if (body.length > largeBytes || Object.keys(headers).some((key) => !envelopeHeaders.includes(key))) {
    return undefined;
  }
  // The edge must time out first, so that its error, which has the transaction ID, still arrives.
  const edgeMs = Math.min(timeoutMs - Math.floor(Math.min(timeoutMs / 20, 50)), maxTimeoutMs);
  const timeout = timeoutMs > 0 ? durationFromMs(edgeMs) : undefined;
  return create(EnvelopeSchema, { method: `/${method.parent.typeName}/${method.name}`, idempotencyKey, headers, timeout, body });
}

/** fromResponse returns the response to an envelope, or throws its error. */
export function fromResponse<I extends DescMessage, O extends DescMessage>(
  method: DescMethodUnary<I, O>,
  { outcome, headers }: Response,
): UnaryResponse<I, O> {
  if (outcome.case === "error") {
    throw fromStatus(outcome.value, headers);
  }
  const message = fromBinary(method.output, outcome.case === "body" ? outcome.value : new Uint8Array());
  return { stream: false, service: method.parent, method, message, header: new Headers(headers), trailer: new Headers() };
}
