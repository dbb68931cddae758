import { type DescMessage, type DescMethodStreaming, type DescMethodUnary, type DescService, type MessageInitShape, type MessageShape } from "@bufbuild/protobuf";
import { type CallOptions, type Client, Code, type ContextValues, createClient, type StreamResponse, type Transport, type UnaryResponse } from "@connectrpc/connect";
import { Clock } from "./clock.js";
import { concernName, type Row, toRow } from "./concern.js";
import type { Config } from "./config.js";
import type { Connection } from "./connection.js";
import { authorized, Edges } from "./edges.js";
import { attemptError, EdgeError, fromTxnError, isTemporary } from "./errors.js";
import { fetchRoute, save } from "./fetch-route.js";
import { TransactionService, type TransactionStatus, TransactionStatus_State as State } from "./gen/rkcy/admin/v1/admin_pb.js";
import { ClockService } from "./gen/rkcy/edge/v1/clock_pb.js";
import { type InstanceEvent, InstanceEvent_Kind, PushService } from "./gen/rkcy/edge/v1/push_pb.js";
import { Consistency, ReadService } from "./gen/rkcy/edge/v1/read_pb.js";
import { newIdempotencyKey } from "./idempotency.js";
import { LiveInstance, sameState } from "./live-instance.js";
import { LiveList, type LiveListQuery } from "./live-list.js";
import { LiveQuery } from "./live-query.js";
import { Subscriptions } from "./live.js";
import { Network } from "./network.js";
import { type Query, queryText } from "./query.js";
import { Queues } from "./queue.js";
import { type Parts, send } from "./request.js";
import type { Scope } from "./scope.js";
import { Session } from "./session.js";
import { type FollowOptions, Streams } from "./streams.js";
import { Writes } from "./writes.js";

/** ListQuery selects a page of instances. The fields are those of rkcy.edge.v1.ListRequest. */
export interface ListQuery<Desc extends DescMessage> extends Query<Desc> {
  pageSize?: number;
  pageToken?: string;
  /** By default, the page reflects the client's session. */
  consistency?: Consistency;
}

/** networks gives Accounts the network of a client, which is no part of its public API. */
export const networks = new WeakMap<EdgeClient, Network>();

/** EdgeClient calls one or more edges on behalf of one user. It is also a Transport for connect-es. */
export class EdgeClient implements Transport {
  /** The transactions that `list` reflects. */
  readonly session = new Session();
  /** Whether the client is offline, and how many writes are waiting. */
  readonly connection: Connection;
  readonly #edges: Edges;
  /** It ends when the client is closed. */
  readonly #lifetime: Scope;
  readonly #parts: Parts;
  readonly #streams: Streams;
  readonly #subscriptions: Subscriptions;
  readonly #reads = createClient(ReadService, this);
  readonly #transactions = createClient(TransactionService, this);
  readonly #clock = new Clock(createClient(ClockService, this));

  /** Creates a client, which connects on first use. Throws a RangeError if the configuration is invalid. */
  constructor(config: Config) {
    this.#edges = new Edges(config);
    this.#lifetime = this.#edges.enter(undefined);
    const network = new Network(this.#edges);
    networks.set(this, network);
    const writes = new Writes(config.ordered ?? true, network.connection, new Queues(this.#edges));
    this.connection = network.connection;
    this.#parts = { edges: this.#edges, network, writes, session: this.session, clock: this.#clock };
    this.#streams = new Streams(this.#edges, network);
    this.#subscriptions = new Subscriptions(this.#streams, () => this.session.ids().length > 0);
  }

  /** The URL of the edge that the next attempt will use. */
  get url(): string {
    return this.#edges.current.url;
  }

  /**
   * Returns the methods of a service. A request with side effects gets an idempotency key, unless it has the header
   * Idempotency-Key, and takes effect at most once however often the client retries it. It starts when the client's
   * earlier writes have ended.
   */
  service<S extends DescService>(service: S): Client<S> {
    return createClient(service, this);
  }

  /**
   * Sends a request to one of the application's HTTP routes, such as "/report.csv?month=5", with the user's token. It
   * waits for the network and renews the token like any call. Unlike the global fetch, it throws an EdgeError for a
   * status of 400 or more.
   *
   * A transfer has no time limit, and neither waits for other writes nor delays them. A request other than GET or HEAD
   * is not repeated if it may have taken effect, but throws an UnknownOutcomeError.
   */
  readonly fetch = (path: string, init: RequestInit = {}): Promise<Response> =>
    fetchRoute(this.#parts, this.#lifetime.signal, path, init);

  /** Gets a route with `fetch`, and makes the browser save the response under a name, once all of it has arrived. */
  async download(path: string, name: string, init?: RequestInit): Promise<void> {
    const response = await this.fetch(path, init);
    save(await response.blob(), name);
  }

  /**
   * Returns the Unix time in milliseconds by the edge's clock, to within about half a second. Call it for each tick of a
   * countdown: it asks an edge only once an hour, and after the device's clock has jumped.
   */
  now(options?: CallOptions): Promise<number> {
    return this.#clock.now(options);
  }

  /**
   * Makes the client call its token function again. Call it when the user has signed in or out, or has a new token.
   * After a sign-in, subscriptions are reopened as that user; after a sign-out, they fail. Otherwise they continue.
   */
  tokenChanged(): void {
    this.#edges.tokens.forget();
    this.#edges.tokens.get().catch(() => {}); // the calls and subscriptions report any failure
  }

  /**
   * Returns a key like those that requests get, for a caller that stores it before the first attempt. The key is dated
   * by the edge's clock, so this may have to ask an edge.
   *
   * If the request's instances share a partition key, such as a realm, passing it places the key's record on their
   * worker. That affects only speed. A value that is not up to 128 printable ASCII characters without "}" is ignored.
   */
  async newIdempotencyKey(partitionKey?: string, options?: CallOptions): Promise<string> {
    return newIdempotencyKey(await this.#clock.now(options), partitionKey);
  }

  /** Reads instances, reflecting all acknowledged writes. The result has one element per key: undefined if it is absent. */
  async read<Desc extends DescMessage>(schema: Desc, keys: string[], options?: CallOptions): Promise<(Row<MessageShape<Desc>> | undefined)[]> {
    const request = { concern: concernName(schema), keys };
    const { results } = await this.#reads.read(request, options);
    return results.map((result) => {
      if (result.error) {
        throw fromTxnError(result.error);
      }
      return result.instance && toRow(schema, result);
    });
  }

  /** Returns a page of instances, reflecting the client's own writes. The token is empty on the last page. */
  async list<Desc extends DescMessage>(
    schema: Desc,
    query: ListQuery<Desc> = {},
    options?: CallOptions,
  ): Promise<{ rows: Row<MessageShape<Desc>>[]; nextPageToken: string }> {
    const after = !query.consistency || query.consistency === Consistency.SESSION ? this.session.ids() : [];
    const page = await this.#reads.list({ ...query, ...queryText(schema, query), after }, options);
    return { rows: page.instances.map((result) => toRow(schema, result)), nextPageToken: page.nextPageToken };
  }

  /** Follows the instances that a query selects, such as `{ orderBy: "score desc", limit: 10 }`. */
  liveList<Desc extends DescMessage>(schema: Desc, query: LiveListQuery<Desc> = {}, options: { signal?: AbortSignal } = {}): LiveList<Desc> {
    return new LiveList(this.#subscriptions, schema, query, options.signal);
  }

  /** Follows the response of a read-only method, which the edge runs again whenever something that it has read changes. */
  liveQuery<I extends DescMessage, O extends DescMessage>(
    method: DescMethodUnary<I, O>,
    request: MessageInitShape<I>,
    options: { signal?: AbortSignal } = {},
  ): LiveQuery<O> {
    return new LiveQuery(this.#subscriptions, method, request, options.signal);
  }

  /** Follows an instance, even if it is deleted, is created again or changes its owner. */
  liveInstance<Desc extends DescMessage>(schema: Desc, key: string, options: { signal?: AbortSignal } = {}): LiveInstance<Desc> {
    return new LiveInstance(this.#subscriptions, schema, key, options.signal);
  }

  /**
   * Waits until every open live list, query and instance shows the writes that were called earlier, whether or not they
   * have changed it. Those that are opened later show them from the start. It first waits for any unfinished writes, but
   * does not report their failures. It throws DeadlineExceeded after the timeout of a request, which cancels no write.
   *
   * It costs about as much as reading each of them once. Concurrent calls share that work.
   */
  async sync(options: { signal?: AbortSignal; timeoutMs?: number } = {}): Promise<void> {
    const scope = this.#edges.enter(options.signal);
    scope.expireIn(options.timeoutMs ?? this.#edges.limits.timeoutMs);
    try {
      await this.#parts.writes.ended(scope);
      await this.#subscriptions.refresh(scope);
    } finally {
      scope.end();
    }
  }

  /**
   * Yields the current state of an instance and then each new state once: undefined if it is absent. A slow consumer skips
   * to the latest state. The stream resumes at any edge. Unlike `liveInstance`, it does not tell when it is stale, and
   * `sync` does not wait for it.
   */
  async *subscribe<Desc extends DescMessage>(
    schema: Desc,
    key: string,
    options?: FollowOptions,
  ): AsyncGenerator<Row<MessageShape<Desc>> | undefined, void, undefined> {
    const request = { concern: concernName(schema), key };
    let last: InstanceEvent | undefined;
    for await (const event of this.#streams.follow(PushService.method.subscribe, (heartbeatMs) => ({ ...request, heartbeatMs }), options)) {
      // A reopened stream can start with the state that the last one ended with.
      if (event.kind !== InstanceEvent_Kind.HEARTBEAT && !(last && sameState(last, event))) {
        last = event;
        yield event.instance && toRow(schema, { ...event, key });
      }
    }
  }

  /**
   * Waits until a transaction has committed, has aborted or is a stuck saga, and returns its status. After a commit, reads
   * reflect the transaction. An unknown transaction may still be in transit, so this waits for it too, until the signal
   * ends the wait or the edge reports NotFound, an hour after the time in the ID. Like a subscription, it outlasts an
   * outage of the edges.
   */
  async outcome(txnId: string, options: { signal?: AbortSignal } = {}): Promise<TransactionStatus> {
    const scope = this.#edges.enter(options.signal);
    // The edge responds just before the timeout, which must come before its silence is taken for a dead connection.
    const timeoutMs = Math.min(this.#edges.limits.timeoutMs, Math.ceil(this.#edges.limits.idleMs * 0.9));
    try {
      for (let round = 1; ; round++) {
        let status: TransactionStatus;
        const started = performance.now();
        try {
          status = await this.#transactions.waitTransaction({ id: txnId }, { signal: options.signal, timeoutMs });
        } catch (error) {
          if (!(error instanceof EdgeError && isTemporary(error))) {
            throw error;
          }
          await scope.sleep(this.#edges.delay(round, error));
          continue;
        }
        if (status.state === State.COMMITTED) {
          this.session.join(status.originalTxnId || txnId);
        }
        if (status.state === State.COMMITTED || status.state === State.ABORTED || status.state === State.STUCK) {
          return status;
        }
        await scope.sleep(Math.max(0, this.#edges.delay(round) - (performance.now() - started)));
      }
    } finally {
      scope.end();
    }
  }

  /** Cancels all calls and subscriptions, with the given error if any. Requests that were already sent may still take effect. */
  close(reason?: EdgeError): void {
    this.#edges.close(reason);
  }

  /** Implements Transport. */
  unary<I extends DescMessage, O extends DescMessage>(
    method: DescMethodUnary<I, O>,
    signal: AbortSignal | undefined,
    timeoutMs: number | undefined,
    header: HeadersInit | undefined,
    input: MessageInitShape<I>,
    contextValues?: ContextValues,
  ): Promise<UnaryResponse<I, O>> {
    return send(this.#parts, { method, signal, timeoutMs, header, input, contextValues });
  }

  /** Implements Transport. Unlike `subscribe`, `liveList` and `liveQuery`, it does not reopen a broken stream. */
  async stream<I extends DescMessage, O extends DescMessage>(
    method: DescMethodStreaming<I, O>,
    signal: AbortSignal | undefined,
    timeoutMs: number | undefined,
    header: HeadersInit | undefined,
    input: AsyncIterable<MessageInitShape<I>>,
    contextValues?: ContextValues,
  ): Promise<StreamResponse<I, O>> {
    const edges = this.#edges;
    const edge = edges.current;
    const scope = edges.enter(signal);
    let token: string | undefined;
    // fail prepares the client for the caller's next attempt.
    const fail = (thrown: unknown): EdgeError => {
      const error = scope.error ?? attemptError(thrown, edge.url);
      if (error.code === Code.Unavailable) {
        edges.leave(edge);
      } else if (error.code === Code.Unauthenticated) {
        edges.tokens.reject(token);
      }
      scope.end();
      return error;
    };
    try {
      token = await scope.wait(edges.tokens.get());
      const response = await edge.transport.stream(method, scope.signal, timeoutMs, authorized(header, token), input, contextValues);
      const messages = async function* () {
        try {
          yield* response.message;
        } catch (thrown) {
          throw fail(thrown);
        } finally {
          scope.end();
        }
      };
      return { ...response, message: messages() };
    } catch (thrown) {
      throw fail(thrown);
    }
  }
}
