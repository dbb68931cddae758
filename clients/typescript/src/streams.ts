import type { DescMessage, DescMethodStreaming, MessageInitShape, MessageShape } from "@bufbuild/protobuf";
import { Code } from "@connectrpc/connect";
import { createAsyncIterable } from "@connectrpc/connect/protocol";
import { authorized, type Edge, type Edges, notify } from "./edges.js";
import { attemptError, blamesEdge, type EdgeError, isTemporary, localError } from "./errors.js";
import type { Network } from "./network.js";
import { snapshot } from "./request.js";
import { Scope } from "./scope.js";

/** maxDoublings limits how far the time grows for which a stream may be silent before its first heartbeat. */
const maxDoublings = 3;

/** panicSlowdown stretches the backoff after a panic, to 30 s by default. The attempts of all open pages write dead letters. */
const panicSlowdown = 6;

/** FollowOptions are the options of a stream that resumes. */
export interface FollowOptions {
  /** Ends the stream with a Canceled error. */
  signal?: AbortSignal;
  /** Called when the stream has failed and is about to be reopened. */
  onRetry?: (error: EdgeError) => void;
  /** Called when an edge has refused an anonymous stream, which then waits until the user signs in. */
  onNeedsUser?: () => void;
}

/** Streams opens server streams, and reopens them after failures. */
export class Streams {
  readonly #edges: Edges;
  readonly #network: Network;

  constructor(edges: Edges, network: Network) {
    this.#edges = edges;
    this.#network = network;
  }

  /**
   * Yields the events of a stream until it ends or fails permanently. It calls `request` for each attempt, after the
   * consumer has handled all earlier events; the request must resume after them. The events include heartbeats.
   */
  async *follow<I extends DescMessage, O extends DescMessage>(
    method: DescMethodStreaming<I, O>,
    request: (heartbeatMs: number) => MessageInitShape<I>,
    options: FollowOptions = {},
  ): AsyncGenerator<MessageShape<O>, void, undefined> {
    const edges = this.#edges;
    const network = this.#network;
    const { idleMs, maxBackoffMs } = edges.limits;
    const scope = edges.enter(options.signal);
    // A sign-out must clear the screen even while the stream waits for the network.
    edges.tokens.watch(scope.signal, (refusal) => refusal && scope.end(refusal));
    let failures = 0; // consecutive attempts that failed quickly
    let refreshed = false; // an edge has rejected the previous token, so this one is new
    let stalls = 0; // consecutive attempts that fell silent before any event; a large result may just need more time
    let needsUser = false; // an edge has rejected an anonymous attempt
    let announced = false; // the consumer has been told that the stream is not working
    const announce = (error: EdgeError) => {
      announced = true;
      notify(() => options.onRetry?.(error));
    };
    try {
      for (;;) {
        if (!announced && network.isSuspect) {
          announce(localError(Code.Unavailable, "no edge has answered yet"));
        }
        await network.reachable(scope);
        const edge = edges.current;
        const attempt = new Scope(scope.signal);
        // Without jitter, the streams that have left a failed edge together would keep reopening together.
        const silenceMs = idleMs * (1 - Math.random() / 10);
        let token: string | undefined;
        let sentAt: number | undefined; // stays undefined if the token function fails
        let heardAt = Date.now();
        let received = false;
        let userChanged = false;
        let error: EdgeError;
        try {
          attempt.expireIn(silenceMs); // while a token is renewed, the consumer still takes its data for current
          token = await attempt.wait(edges.tokens.get());
          if (token === undefined && needsUser) {
            await this.#awaitSignIn(attempt, edges.delay(++failures));
            continue;
          }
          const input = snapshot(method.input, request(edges.heartbeatMs));
          sentAt = performance.now();
          attempt.expireIn(silenceMs * 2 ** Math.min(stalls, maxDoublings));
          network.watch(attempt.signal, (cutoff) => {
            if (heardAt < cutoff) {
              attempt.end(localError(Code.Unavailable, "the device has slept or changed its network"));
            }
          });
          edges.tokens.watch(attempt.signal, () => {
            userChanged = true;
            attempt.end();
          });
          const events = await this.#open(edge, token, method, input, attempt);
          for await (const event of events) {
            attempt.expireIn(0); // a slow consumer is not a silent edge
            heardAt = Date.now();
            announced = false;
            yield event;
            scope.signal.throwIfAborted();
            received = true;
            attempt.expireIn(silenceMs);
          }
          return;
        } catch (thrown) {
          scope.signal.throwIfAborted();
          error = attempt.error ?? attemptError(thrown, edge.url);
        } finally {
          attempt.end();
        }

        if (userChanged) {
          continue;
        }
        if (received) {
          stalls = 0;
        } else if (sentAt !== undefined && error.code === Code.DeadlineExceeded) {
          stalls++;
        }
        // Only its duration shows that a stream was healthy. It may have no events, or always fail after the first.
        const lasted = sentAt !== undefined && performance.now() - sentAt > maxBackoffMs;
        if (lasted) {
          failures = 0;
        }
        // Only two rejections in a row are final, because a new token may expire while edges fail for other reasons.
        if (lasted || received || (sentAt !== undefined && error.code !== Code.Unauthenticated)) {
          refreshed = false;
        }
        const renewable = error.code === Code.Unauthenticated && sentAt !== undefined && edges.tokens.reject(token);
        if (sentAt !== undefined && blamesEdge(error)) {
          network.failed(edge, error);
        } else if (renewable && token === undefined) {
          needsUser = true;
          notify(() => options.onNeedsUser?.());
        } else if (renewable && !refreshed) {
          refreshed = true;
        } else if (!isTemporary(error) && error.reason !== "INTERNAL") { // a function that has panicked may work the next time
          throw error;
        }
        edges.reportRetry(error, edge);
        failures++;
        // The expiry of a token is routine, and the consumer hears of it only if the next attempt fails.
        if (!(renewable && (received || token !== undefined) && failures === 1)) {
          announce(error);
          await scope.sleep(edges.delay(failures, error) * (error.reason === "INTERNAL" ? panicSlowdown : 1));
        }
      }
    } finally {
      scope.end();
    }
  }

  /** Waits until the user signs in, or until it is time to ask the token function again. */
  async #awaitSignIn(attempt: Scope, ms: number): Promise<void> {
    attempt.expireIn(ms);
    await attempt.wait(new Promise<void>((resolve) => this.#edges.tokens.watch(attempt.signal, () => resolve()))).catch(() => {});
  }

  async #open<I extends DescMessage, O extends DescMessage>(
    edge: Edge,
    token: string | undefined,
    method: DescMethodStreaming<I, O>,
    input: MessageShape<I>,
    attempt: Scope,
  ): Promise<AsyncIterable<MessageShape<O>>> {
    attempt.signal.throwIfAborted();
    // If the handshake fails, a plain request either works or reveals the cause, such as an expired token.
    return (
      (await this.#edges.socketTo(edge, token)?.open(method, input, attempt)) ??
      (await edge.transport.stream(method, attempt.signal, 0, authorized(undefined, token), createAsyncIterable([input]))).message
    );
  }
}
