import { createRegistry, fromJson, type JsonObject } from "@bufbuild/protobuf";
import { durationMs } from "@bufbuild/protobuf/wkt";
import { Code, ConnectError } from "@connectrpc/connect";
import { ErrorInfoSchema, RetryInfoSchema } from "./gen/google/rpc/error_details_pb.js";
import { type Status, StatusSchema } from "./gen/google/rpc/status_pb.js";
import { Code as TxnCode, CodeSchema as TxnCodeSchema, type Error as TxnError } from "./gen/rkcy/v1/txn_pb.js";

/** The reasons that are more specific than a code. Any other error from an edge has its code's name as the reason. */
export type Reason =
  | "CALLER_LIMIT"
  | "FOREIGN_ORIGIN"
  | "INTERNAL_METHOD"
  | "LIST_TOO_LARGE"
  | "NOT_MODIFIED"
  | "PRECONDITION_FAILED"
  | "RECONNECT"
  | "REQUEST_TOO_LARGE"
  | "ROLE_REQUIRED"
  | "SLOW_READER"
  | "TOO_MANY_IN_FLIGHT"
  | "TOO_MANY_SUBSCRIPTIONS"
  | "USER_CHANGED"
  | (string & {});

/** EdgeError is the error of every failed call. It is also a ConnectError. */
export class EdgeError extends ConnectError {
  /** The machine-readable reason. Except for USER_CHANGED, an error has one only if it came from an edge. */
  readonly reason: Reason;
  /** Details such as `txn_id`, `concern`, `key` and `field`. */
  readonly info: Readonly<Record<string, string>>;
  /** Set if the edge rejected the request without effect and asks for a retry after this delay. */
  readonly retryAfterMs: number | undefined;

  constructor(source: ConnectError) {
    super(source.rawMessage, source.code, source.metadata, undefined, source.cause);
    this.details = source.details;
    const [info] = source.findDetails(ErrorInfoSchema);
    this.reason = info?.reason ?? "";
    this.info = info?.metadata ?? {};
    const [retry] = source.findDetails(RetryInfoSchema);
    this.retryAfterMs = retry && (retry.retryDelay ? durationMs(retry.retryDelay) : 0);
  }

  // ConnectError's own test is structural, and would take any ConnectError for an instance of a subclass.
  static override [Symbol.hasInstance](value: unknown): boolean {
    return Function.prototype[Symbol.hasInstance].call(this, value);
  }
}

/**
 * NotSentError reports that a write has not started and never will: it has never left the client, or an edge has handed it
 * back. Its code tells why, such as Aborted if an earlier write ended with an unknown outcome.
 */
export class NotSentError extends EdgeError {
  constructor(cause: EdgeError) {
    super(cause);
    this.message += " (the request was not sent)";
  }
}

/**
 * UnknownOutcomeError reports that a request may or may not have taken effect, or may still take effect. Its code and
 * message are those of the last attempt.
 */
export class UnknownOutcomeError extends EdgeError {
  override readonly retryAfterMs = undefined;
  /** Sending the same request with this key is safe. It is undefined if the method ignores idempotency keys. */
  readonly idempotencyKey: string | undefined;

  constructor(last: EdgeError, idempotencyKey: string | undefined) {
    super(last);
    this.idempotencyKey = idempotencyKey;
    this.message += " (the request may have taken effect)";
  }
}

/**
 * CommittedError reports that a request has taken effect, but that its response was lost and cannot be repeated. It is
 * not a failure: read the data to see the result, and do not send the request again. Its code is Unknown, so that no
 * handler of an application's refusals takes it for one.
 */
export class CommittedError extends EdgeError {
  /** The id of the transaction that has committed. */
  readonly txnId: string;

  constructor(last: EdgeError) {
    const source = new ConnectError("the request has taken effect, but its response was lost", Code.Unknown, last.metadata);
    source.details = last.details;
    super(source);
    this.txnId = last.info["txn_id"] ?? "";
  }
}

/** localError returns an error that did not come from an edge. */
export function localError(code: Code, message: string, cause?: unknown): EdgeError {
  return new EdgeError(new ConnectError(message, code, undefined, undefined, cause));
}

/** userChangedError ends the calls of a client whose user has gone. Its code leaves a write that is in transit in doubt. */
export function userChangedError(): EdgeError {
  const info = { desc: ErrorInfoSchema, value: { reason: "USER_CHANGED" } };
  return new EdgeError(new ConnectError("the user has logged in or out", Code.Canceled, undefined, [info]));
}

/**
 * attemptError converts what a transport has thrown in an attempt that the client did not abort. Every error of an edge
 * has a reason. Any other failure, such as a broken connection or a proxy's own 404 page, says nothing about the
 * request, whatever its status. It becomes Unavailable, unless it is a timeout.
 */
export function attemptError(thrown: unknown, url: string): EdgeError {
  if (thrown instanceof EdgeError) { // the client has made it
    return thrown;
  }
  const error = new EdgeError(ConnectError.from(thrown));
  if (error.reason !== "") {
    return error;
  }
  const code = error.code === Code.DeadlineExceeded ? error.code : Code.Unavailable;
  return localError(code, `no response from an edge at ${url}: ${error.rawMessage}`, thrown);
}

/** neverConnected reports whether an attempt has failed before it had a connection. Node.js reveals that; browsers do not. */
export function neverConnected(error: unknown): boolean {
  if (!(error instanceof Error)) {
    return false;
  }
  if (error instanceof AggregateError) { // the host has several addresses
    return error.errors.length > 0 && error.errors.every(neverConnected);
  }
  const { syscall } = error as { syscall?: unknown };
  return syscall === "connect" || syscall === "getaddrinfo" || neverConnected(error.cause);
}

/** isFinal reports whether every retry with the same idempotency key would fail with the error, whatever its code suggests. */
export function isFinal({ info }: EdgeError): boolean {
  return ("no_retry" in info || "saga" in info || "kept" in info || info["outcome"] === "kept") && info["outcome"] !== "unknown";
}

/** blamesEdge reports whether the error says that the edge is unavailable, or has let the deadline pass without a word. */
export function blamesEdge(error: EdgeError): boolean {
  return (error.code === Code.Unavailable && !isFinal(error)) || (error.code === Code.DeadlineExceeded && error.reason === "");
}

/** isTemporary reports whether a subscription or a wait that has failed with the error may succeed later. */
export function isTemporary({ code, reason, retryAfterMs }: EdgeError): boolean {
  return retryAfterMs !== undefined || code === Code.Unavailable || code === Code.DeadlineExceeded || reason === "SLOW_READER";
}

/** leavesDoubt reports whether the attempt that failed with the error may have taken effect. Go's package outcome agrees. */
export function leavesDoubt(error: EdgeError): boolean {
  if (error.info["outcome"] === "unknown" || error.info["saga"] === "stuck") {
    return true;
  }
  if (error.info["outcome"] === "none") {
    return false;
  }
  const inconclusive = [Code.Unknown, Code.Internal, Code.Canceled, Code.DataLoss, Code.Unavailable, Code.DeadlineExceeded];
  return error.retryAfterMs === undefined && inconclusive.includes(error.code) && !isFinal(error);
}

/**
 * isRecorded reports whether the error is the outcome that the platform keeps for the idempotency key, and therefore
 * the outcome of all earlier attempts too. A rejection by the edge, such as an expired token, says nothing about them.
 */
export function isRecorded(error: EdgeError): boolean {
  const kept = [Code.InvalidArgument, Code.NotFound, Code.AlreadyExists, Code.FailedPrecondition, Code.PermissionDenied];
  const reused = error.info["field"] === "idempotency_key"; // the key's record belongs to another request or caller
  const rejection = kept.includes(error.code) || "no_retry" in error.info;
  const recorded = rejection ? "txn_id" in error.info && !reused : isFinal(error);
  return recorded && !leavesDoubt(error);
}

const txnCodes: Record<number, Code> = {
  [TxnCode.UNSPECIFIED]: Code.Internal,
  [TxnCode.INVALID_ARGUMENT]: Code.InvalidArgument,
  [TxnCode.NOT_FOUND]: Code.NotFound,
  [TxnCode.ALREADY_EXISTS]: Code.AlreadyExists,
  [TxnCode.FAILED_PRECONDITION]: Code.FailedPrecondition,
  [TxnCode.RESOURCE_EXHAUSTED]: Code.ResourceExhausted,
  [TxnCode.UNAVAILABLE]: Code.Unavailable,
  [TxnCode.UNIMPLEMENTED]: Code.Unimplemented,
  [TxnCode.DEADLINE_EXCEEDED]: Code.DeadlineExceeded,
  [TxnCode.INTERNAL]: Code.Internal,
  [TxnCode.DATA_LOSS]: Code.DataLoss,
  [TxnCode.ABORTED]: Code.Aborted,
  [TxnCode.CANCELLED]: Code.Canceled,
  [TxnCode.PERMISSION_DENIED]: Code.PermissionDenied,
  [TxnCode.UNAUTHENTICATED]: Code.Unauthenticated,
};

/** fromTxnError converts an error inside a message, such as that of an ABORTED event. */
export function fromTxnError(error: TxnError): EdgeError {
  const reason = TxnCodeSchema.value[error.code]?.localName ?? "INTERNAL";
  const info = { desc: ErrorInfoSchema, value: { reason, metadata: error.details } };
  return new EdgeError(new ConnectError(error.message, txnCodes[error.code] ?? Code.Internal, undefined, [info]));
}

/** fromStatus converts an error in a frame of a WebSocket or in an event. */
export function fromStatus(status: Status, headers?: HeadersInit): ConnectError {
  const error = new ConnectError(status.message, status.code, headers);
  error.details = status.details.map(({ typeUrl, value }) => ({ type: typeUrl.slice(typeUrl.lastIndexOf("/") + 1), value }));
  return error;
}

/** fromJSON converts the body of an error from a plain HTTP route. It throws if the body is not in the edge's format. */
export function fromJSON(body: unknown): ConnectError {
  const registry = createRegistry(ErrorInfoSchema, RetryInfoSchema);
  const { details = [], ...status } = body as { details?: JsonObject[] };
  const known = details.filter((detail) => registry.getMessage(String(detail["@type"]).replace(/.*\//, "")));
  return fromStatus(fromJson(StatusSchema, { ...status, details: known }, { registry, ignoreUnknownFields: true }));
}
