import { create, type DescMessage, type DescMethodUnary, fromBinary, type MessageInitShape, type MessageShape, toBinary } from "@bufbuild/protobuf";
import { Code, type ContextValues, type UnaryResponse } from "@connectrpc/connect";
import type { Clock } from "./clock.js";
import { authorized, type Edge, type Edges } from "./edges.js";
import { CarrierBroken, fromResponse, toEnvelope } from "./envelope.js";
import {
  attemptError, blamesEdge, CommittedError, type EdgeError, isFinal, isRecorded, leavesDoubt, localError, neverConnected, NotSentError,
  UnknownOutcomeError,
} from "./errors.js";
import { ClockService } from "./gen/rkcy/edge/v1/clock_pb.js";
import type { Envelope } from "./gen/rkcy/edge/v1/envelope_pb.js";
import { honorsKeys, isRandomKey, isReadOnly, newIdempotencyKey, partitionKeyOf } from "./idempotency.js";
import type { Network } from "./network.js";
import type { Ticket } from "./queue.js";
import { Scope } from "./scope.js";
import type { Session } from "./session.js";
import type { Write, Writes } from "./writes.js";

/** Request holds the arguments of a unary call. */
export interface Request<I extends DescMessage, O extends DescMessage> {
  method: DescMethodUnary<I, O>;
  input: MessageInitShape<I>;
  signal: AbortSignal | undefined;
  timeoutMs: number | undefined;
  header: HeadersInit | undefined;
  contextValues: ContextValues | undefined;
}

/** Parts holds what all calls of a client share. */
export interface Parts {
  edges: Edges;
  network: Network;
  writes: Writes;
  session: Session;
  clock: Clock;
}

/** send makes a unary call. A write first waits for the client's earlier writes. */
export async function send<I extends DescMessage, O extends DescMessage>(parts: Parts, request: Request<I, O>): Promise<UnaryResponse<I, O>> {
  return new Call(parts, request).run();
}

/**
 * Call makes attempts until one succeeds, until another would be unsafe or useless, or until the deadline. A request
 * that is neither read-only nor protected by an idempotency key is repeated only if the edge reports that it had no effect.
 */
class Call<I extends DescMessage, O extends DescMessage> implements Write {
  readonly scope: Scope;
  readonly #parts: Parts;
  readonly #request: Request<I, O>;
  readonly #input: MessageShape<I>;
  readonly #header: Headers;
  readonly #writes: boolean;
  readonly #repeatable: boolean;
  readonly #deadline: number;
  /** The attempts that have been replaced because they were silent. If one was only slow, its response still counts. */
  readonly #overdue: Promise<UnaryResponse<I, O>>[] = [];
  /** Whether an attempt may share a WebSocket or a queue with other calls. */
  #shares: boolean;
  /** An attempt that has been sent, but whose response the call has not begun to wait for. */
  #ticket: Ticket | undefined;
  #key: string | undefined;
  #token: string | undefined;
  /** Whether an attempt may have left the device. */
  #sent = false;
  /** Whether an attempt may have taken effect. */
  #inDoubt = false;

  constructor(parts: Parts, request: Request<I, O>) {
    const { method } = request;
    this.#parts = parts;
    this.#request = request;
    this.#input = snapshot(method.input, request.input);
    this.#header = new Headers(request.header);
    this.#writes = !isReadOnly(method);
    this.#repeatable = !this.#writes || honorsKeys(method);
    this.#key = honorsKeys(method) ? this.#header.get("idempotency-key") || undefined : undefined;
    // A request that is not repeatable would fail for good if the socket broke. The edge's clock is not on the socket.
    this.#shares = this.#repeatable && method.parent.typeName !== ClockService.typeName;
    const timeoutMs = request.timeoutMs ?? parts.edges.limits.timeoutMs;
    this.#deadline = timeoutMs > 0 ? performance.now() + timeoutMs : Infinity;
    this.scope = parts.edges.enter(request.signal);
    this.scope.expireIn(timeoutMs);
    // A call that waits for the network would otherwise miss a sign-out, and be sent with the token of the next user.
    parts.edges.tokens.watch(this.scope.signal, (refusal) => refusal && this.scope.end(refusal));
  }

  async run(): Promise<UnaryResponse<I, O>> {
    try {
      return await (this.#writes ? this.#parts.writes.run(this, (turn) => this.#write(turn)) : this.#retry());
    } catch (error) {
      throw this.#writes && !this.#sent ? new NotSentError(error as EdgeError) : error;
    } finally {
      this.scope.end();
    }
  }

  async #write(turn: Promise<void> | undefined): Promise<UnaryResponse<I, O>> {
    try {
      if (turn) {
        await this.scope.wait(turn);
      }
      if (this.#ticket?.skipped) {
        this.dropTicket();
      }
      if (honorsKeys(this.#request.method) && this.#key === undefined) {
        await this.#parts.network.reachable(this.scope); // the key must not age while the device is offline
        this.#setKey(this.#newKey(await this.#parts.clock.now({ signal: this.#request.signal, timeoutMs: this.timeLeft() })));
      }
      const response = await this.#retry();
      this.#remember(response.header);
      return response;
    } catch (error) {
      this.dropTicket();
      throw this.#inDoubt ? new UnknownOutcomeError(error as EdgeError, this.#key) : error;
    }
  }

  #newKey(unixMs: number): string {
    return newIdempotencyKey(unixMs, partitionKeyOf(this.#request.method, this.#input));
  }

  #setKey(key: string): void {
    this.#key = key;
    this.#header.set("idempotency-key", key);
  }

  envelope(token: string | undefined): Envelope | undefined {
    const { clock, edges } = this.#parts;
    // A write that keeps an earlier token must neither lose it to the others nor lend it to them.
    const tokenFits = !this.#keepsToken() || (this.#token === token && token === edges.tokens.cached);
    // The edge would stop after a write that it does not wait for.
    if (!this.#shares || !tokenFits || this.#header.has("prefer") || this.scope.error) {
      return undefined;
    }
    const now = clock.known;
    const idempotencyKey = this.#key ?? (now === undefined ? undefined : this.#newKey(now));
    const envelope = toEnvelope(this.#request.method, this.#input, this.#header, this.timeLeft());
    return envelope && idempotencyKey !== undefined ? { ...envelope, idempotencyKey } : undefined;
  }

  takeTicket({ idempotencyKey }: Envelope, ticket: Ticket): void {
    this.#setKey(idempotencyKey);
    this.#token = ticket.token;
    this.#ticket = ticket;
    this.scope.signal.addEventListener("abort", ticket.leave);
  }

  dropTicket(): void {
    const ticket = this.#ticket;
    if (!ticket) {
      return;
    }
    this.#ticket = undefined;
    this.scope.signal.removeEventListener("abort", ticket.leave);
    ticket.leave();
    if (!ticket.skipped) { // the edge may still get to it
      this.#sent = true;
      this.#inDoubt = true;
    }
  }

  async #retry(): Promise<UnaryResponse<I, O>> {
    const { edges, network } = this.#parts;
    const scope = this.scope;
    let refreshed = false;
    let last: EdgeError | undefined;
    for (let attempt = 1; ; attempt++) {
      try {
        const late = await this.#orLateResponse(this.#prepare(attempt, last));
        if (late) {
          return late;
        }
        scope.signal.throwIfAborted();
      } catch (thrown) {
        if (scope.error) { // the last failure says more than the deadline does
          throw last && scope.error.code === Code.DeadlineExceeded ? last : scope.error;
        }
        last = thrown as EdgeError;
        if (last.code !== Code.Unavailable) {
          throw last;
        }
        network.suspect(); // the token function has failed, and it probably needs the network too
        continue;
      }

      const credentials = authorized(this.#header, this.#token);
      const edge = this.#ticket?.edge ?? edges.current;
      try {
        return await this.#attempt(edge, credentials);
      } catch (thrown) {
        this.#shares &&= !(thrown instanceof CarrierBroken);
        last = scope.error ?? attemptError(thrown, edge.url);
      }
      this.#record(last);
      network.failed(edge, last);

      let retry = last.retryAfterMs !== undefined || (blamesEdge(last) && (this.#repeatable || !this.#sent));
      if (last.code === Code.Unauthenticated && !isFinal(last)) {
        retry = edges.tokens.reject(this.#token) && !refreshed && !this.#keepsToken();
        refreshed = true;
      } else {
        refreshed = false; // during a long wait, the new token may expire too
      }
      if (!retry || scope.error || performance.now() + (last.retryAfterMs ?? 0) >= this.#deadline) {
        throw last;
      }
      edges.reportRetry(last, edge);
    }
  }

  /** Waits for what an attempt needs: the end of its backoff, an edge that answers, and a token. */
  async #prepare(attempt: number, last: EdgeError | undefined): Promise<undefined> {
    const { edges, network } = this.#parts;
    if (this.#ticket) { // the attempt is on its way
      return;
    }
    if (last) {
      await this.scope.sleep(edges.delay(attempt - 1, last));
    }
    await network.reachable(this.scope);
    if (!this.#keepsToken()) {
      this.#token = await this.scope.wait(edges.tokens.get());
    }
  }

  /**
   * Sends the request once. A dead connection looks like a slow method, so a silent attempt counts as failed, but is
   * not canceled. Each such attempt doubles the time that the next one gets.
   */
  async #attempt(edge: Edge, credentials: Headers): Promise<UnaryResponse<I, O>> {
    const { edges, network } = this.#parts;
    if (this.#writes && !this.#ticket) {
      this.#parts.writes.sendTogether(edge, this.#token);
    }
    const ticket = this.#ticket;
    this.#ticket = undefined;
    const response = ticket ? this.#redeem(ticket, credentials) : this.#sendAlone(edge, credentials);
    if (!this.#repeatable) {
      return response;
    }
    const sentAt = Date.now();
    const patience = new Scope(undefined);
    patience.expireIn(edges.limits.idleMs * 2 ** this.#overdue.length);
    network.watch(patience.signal, (cutoff) => sentAt < cutoff && patience.end());
    try {
      return await patience.wait(this.#orLateResponse(response));
    } catch (thrown) {
      if (thrown !== patience.error) {
        throw thrown;
      }
      this.#overdue.push(response.catch(() => new Promise<never>(() => {}))); // a later attempt will report any failure
      this.#shares = false;
      throw localError(Code.Unavailable, `no response from an edge at ${edge.url}`);
    } finally {
      patience.end();
    }
  }

  async #redeem(ticket: Ticket, credentials: Headers): Promise<UnaryResponse<I, O>> {
    const response = await this.scope.wait(ticket.response);
    return response ? fromResponse(this.#request.method, response) : this.#sendAlone(ticket.edge, credentials);
  }

  #sendAlone(edge: Edge, credentials: Headers): Promise<UnaryResponse<I, O>> {
    const { method, contextValues } = this.#request;
    const socket = this.#shares ? this.#parts.edges.socketForCall(edge, this.#token) : undefined;
    return socket?.call(method, this.#input, this.#header, this.timeLeft(), this.scope) ??
      edge.transport.unary(method, this.scope.signal, this.timeLeft(), credentials, this.#input, contextValues);
  }

  #orLateResponse<T>(promise: Promise<T>): Promise<T | UnaryResponse<I, O>> {
    return Promise.race([promise, ...this.#overdue]);
  }

  /** Records what a failed attempt says about the effect of a write. Throws if the write has committed. */
  #record(error: EdgeError): void {
    // The cause of a cancellation is up to the caller, and may be the failure of another call to connect.
    const unsent = error !== this.scope.error && neverConnected(error);
    if (!this.#writes || unsent) {
      return;
    }
    this.#sent = true;
    this.#remember(error.metadata); // even a failed request may have committed some of its transactions
    this.#inDoubt = error === this.scope.error || leavesDoubt(error) || (this.#inDoubt && !isRecorded(error));
    if (this.#key !== undefined && error.info["outcome"] === "kept") {
      this.#inDoubt = false;
      throw new CommittedError(error);
    }
  }

  #remember(response: Headers): void {
    this.#parts.session.join(response.get("rkcy-txn-id") ?? "");
  }

  /**
   * Unless a key is random, each caller has its own record for it. A new token may name another caller, for whom a
   * request that is in doubt would take effect a second time. After an anonymous attempt, any token names another.
   */
  #keepsToken(): boolean {
    return this.#inDoubt && (!isRandomKey(this.#key ?? "") || this.#token === undefined);
  }

  timeLeft(): number {
    return this.#deadline === Infinity ? 0 : Math.max(1, Math.ceil(this.#deadline - performance.now()));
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
