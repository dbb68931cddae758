import { create, type DescMessage, type DescMethodUnary, fromBinary, type MessageInitShape, type MessageShape, toBinary } from "@bufbuild/protobuf";
import { Code, type ContextValues, type UnaryResponse } from "@connectrpc/connect";
import type { Clock } from "./clock.js";
import { authorized, type Edges } from "./edges.js";
import {
  attemptError, blamesEdge, CommittedError, type EdgeError, isFinal, isRecorded, leavesDoubt, localError, UnknownOutcomeError,
} from "./errors.js";
import { ClockService } from "./gen/rkcy/edge/v1/clock_pb.js";
import { honorsKeys, isRandomKey, isReadOnly, newIdempotencyKey, partitionKeyOf } from "./idempotency.js";
import type { Session } from "./session.js";
import { SocketBroken } from "./socket.js";

/** Request holds the arguments of a unary call. */
export interface Request<I extends DescMessage, O extends DescMessage> {
  method: DescMethodUnary<I, O>;
  input: MessageInitShape<I>;
  signal: AbortSignal | undefined;
  timeoutMs: number | undefined;
  header: HeadersInit | undefined;
  contextValues: ContextValues | undefined;
}

/**
 * send makes attempts until one succeeds, or until another would be unsafe or useless. A request that is neither
 * read-only nor protected by an idempotency key is repeated only if the edge reports that it had no effect.
 */
export async function send<I extends DescMessage, O extends DescMessage>(
  edges: Edges,
  session: Session,
  clock: Clock,
  request: Request<I, O>,
): Promise<UnaryResponse<I, O>> {
  const { method } = request;
  const input = snapshot(method.input, request.input);
  const header = new Headers(request.header);
  const writes = !isReadOnly(method);
  // Even a failed request may have committed some of its transactions.
  const remember = (response: Headers) => writes && session.join(response.get("rkcy-txn-id") ?? "");

  const timeoutMs = request.timeoutMs ?? edges.limits.timeoutMs;
  const deadline = timeoutMs > 0 ? performance.now() + timeoutMs : Infinity;
  const scope = edges.enter(request.signal);
  scope.expireIn(timeoutMs);
  let key: string | undefined;
  let inDoubt = false; // an attempt so far may have taken effect
  let refreshed = false;
  try {
    if (honorsKeys(method)) {
      key = header.get("idempotency-key") ||
        newIdempotencyKey(await clock.now({ signal: request.signal, timeoutMs }), partitionKeyOf(method, input));
      header.set("idempotency-key", key);
    }
    // Unless a key is random, each caller has its own record for it. A new token may name another caller, for whom a
    // request that is in doubt would take effect a second time.
    const keepsToken = () => inDoubt && !isRandomKey(key ?? "");
    const repeatable = !writes || key !== undefined;
    // A request that is not repeatable would fail for good if the socket broke. The edge's clock is not on the socket.
    let shares = repeatable && method.parent.typeName !== ClockService.typeName;
    let token: string | undefined;
    for (let attempt = 1; ; attempt++) {
      if (!keepsToken()) {
        token = await scope.wait(edges.tokens.get());
      }
      scope.signal.throwIfAborted();
      const credentials = authorized(header, token);
      const edge = edges.current;
      const left = deadline === Infinity ? 0 : Math.max(1, Math.ceil(deadline - performance.now()));
      let error: EdgeError;
      try {
        const socket = shares ? edges.socketForCall(edge, token) : undefined;
        const response = await (socket?.call(method, input, header, left, scope) ??
          edge.transport.unary(method, scope.signal, left, credentials, input, request.contextValues));
        remember(response.header);
        return response;
      } catch (thrown) {
        shares &&= !(thrown instanceof SocketBroken);
        error = scope.error ?? attemptError(thrown, edge.url);
      }
      remember(error.metadata);
      inDoubt = writes && (leavesDoubt(error) || (inDoubt && !isRecorded(error)));
      if (key !== undefined && error.info["outcome"] === "kept") {
        inDoubt = false;
        throw new CommittedError(error);
      }

      const unavailable = blamesEdge(error);
      if (unavailable) {
        edges.leave(edge);
      }
      let retry = error.retryAfterMs !== undefined || (unavailable && repeatable);
      if (error.code === Code.Unauthenticated && !isFinal(error)) {
        retry = edges.tokens.reject(token) && !refreshed && !keepsToken();
        refreshed = true;
      }
      const delay = edges.delay(attempt, error);
      if (!retry || attempt >= edges.limits.attempts || performance.now() + delay >= deadline) {
        throw error;
      }
      edges.reportRetry(error, edge);
      await scope.sleep(delay);
    }
  } catch (error) {
    throw inDoubt ? new UnknownOutcomeError(error as EdgeError, key) : error;
  } finally {
    scope.end();
  }
}

/** snapshot returns a deep copy of a request, so that all attempts are equal even if the caller changes the original. */
export function snapshot<I extends DescMessage>(schema: I, input: MessageInitShape<I>): MessageShape<I> {
  try {
    return fromBinary(schema, toBinary(schema, create(schema, input)));
  } catch (cause) {
    throw localError(Code.InvalidArgument, `invalid ${schema.typeName}: ${cause instanceof Error ? cause.message : cause}`, cause);
  }
}
