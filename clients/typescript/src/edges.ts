import { Code, type Transport } from "@connectrpc/connect";
import { createConnectTransport } from "@connectrpc/connect-web";
import { type Config, type Limits, limitsOf } from "./config.js";
import { type EdgeError, localError } from "./errors.js";
import { Scope } from "./scope.js";
import { Socket } from "./socket.js";
import { Tokens } from "./tokens.js";

/** maxHeartbeatMs is the longest interval between heartbeats that an edge allows. */
const maxHeartbeatMs = 15_000;

/** Edge is one of the edges that a client can use. */
export interface Edge {
  readonly url: string;
  readonly transport: Transport;
  /** Whether subscriptions try a WebSocket first. */
  readonly webSocket: boolean;
}

/** Edges holds the state that all calls of a client share: the current edge, the token and the open scopes. */
export class Edges {
  readonly limits: Limits;
  readonly tokens: Tokens;
  /** Sends a plain request. */
  readonly fetch: typeof fetch;
  /** Whether the client has interceptors, which must see each call as a request of its own. */
  readonly intercepts: boolean;
  /** Whether calls use the WebSocket too. */
  readonly #sharesCalls: boolean;
  readonly #onRetry: Config["onRetry"];
  readonly #all: Edge[];
  readonly #scopes = new Set<Scope>();
  /** The last one is for new streams and calls. An earlier one stays open as long as it has any. */
  #sockets: Socket[] = [];
  /** The time before which no call opens another socket. */
  #nextSocketAt = 0;
  #at = 0;
  /** Why the client is closed, if it is. */
  #closed: EdgeError | undefined;

  constructor(config: Config) {
    if (config.urls.length === 0) {
      throw new RangeError("urls is empty, but must name at least one edge");
    }
    this.limits = limitsOf(config);
    this.tokens = new Tokens(config.token);
    this.fetch = (url, init) => (config.fetch ?? globalThis.fetch)(url, init);
    this.#onRetry = config.onRetry;
    this.intercepts = Boolean(config.interceptors?.length);
    this.#sharesCalls = config.webSocket === true && !this.intercepts;
    const fetch = rejectingTokens(config.fetch, this.tokens);
    this.#all = config.urls.map((given) => {
      if (!/^https?:\/\/[^/]/.test(given)) {
        throw new RangeError(`the URL "${given}" must start with http:// or https://`);
      }
      const url = given.replace(/\/+$/, "");
      const { interceptors } = config;
      // Unlike JSON, the binary format needs no registry of the types inside Any fields.
      const transport = createConnectTransport({ baseUrl: url, useBinaryFormat: true, interceptors, fetch });
      const wanted = config.webSocket ?? (typeof location !== "undefined" && url.startsWith("http:"));
      return { url, transport, webSocket: wanted && typeof WebSocket !== "undefined" };
    });
  }

  get current(): Edge {
    return this.#all[this.#at] as Edge;
  }

  get count(): number {
    return this.#all.length;
  }

  /** The interval at which streams ask for heartbeats. One can be late by more than that without ending its stream. */
  get heartbeatMs(): number {
    return Math.min(Math.ceil(this.limits.idleMs * 0.4), maxHeartbeatMs);
  }

  use(edge: Edge): void {
    this.#at = this.#all.indexOf(edge);
  }

  /** Switches to the next edge, unless another call has already left the given one. */
  leave(edge: Edge): void {
    if (edge === this.current) {
      this.#at = (this.#at + 1) % this.#all.length;
    }
  }

  /** Returns the scope of a new call, which `close` ends. */
  enter(signal: AbortSignal | undefined): Scope {
    const scope = new Scope(signal);
    if (this.#closed) {
      scope.end(this.#closed);
    } else if (!scope.error) {
      this.#scopes.add(scope);
      scope.signal.addEventListener("abort", () => this.#scopes.delete(scope));
    }
    return scope;
  }

  close(reason = localError(Code.Canceled, "the client is closed")): void {
    this.#closed = reason;
    this.#scopes.forEach((scope) => scope.end(reason));
    this.#sockets.forEach((socket) => socket.close(reason));
  }

  /** Closes the WebSockets that have received nothing since the cutoff, a time of Date.now. */
  closeSilentSockets(cutoff: number): void {
    for (const socket of this.#sockets.filter(({ heardAt }) => heardAt < cutoff)) {
      socket.close(localError(Code.Unavailable, `the WebSocket to ${socket.url} is silent`));
    }
  }

  /** Returns the WebSocket to an edge for a token, which it opens if necessary, or undefined if there can be none. */
  socketTo(edge: Edge, token: string | undefined): Socket | undefined {
    let socket = this.#existing(edge, token);
    if (!socket && edge.webSocket) {
      try {
        socket = new Socket(edge.url, token);
      } catch {
        return undefined; // the token is not a valid subprotocol name, or the page may not open WebSockets
      }
      this.#sockets = [...this.#sockets.filter((other) => !other.closed), socket];
    }
    return socket;
  }

  /** Like socketTo for a call. Calls work without a socket, so they try to open one only now and then. */
  socketForCall(edge: Edge, token: string | undefined): Socket | undefined {
    const socket = this.#sharesCalls ? this.#existing(edge, token) : undefined;
    if (socket || !this.#sharesCalls || performance.now() < this.#nextSocketAt) {
      return socket;
    }
    this.#nextSocketAt = performance.now() + this.limits.maxBackoffMs;
    return this.socketTo(edge, token);
  }

  #existing(edge: Edge, token: string | undefined): Socket | undefined {
    const socket = this.#sockets.at(-1);
    return socket && !socket.closed && socket.url === edge.url && socket.token === token ? socket : undefined;
  }

  /** Returns the delay after the given number of consecutive failures, of which `error` is the last. */
  delay(failures: number, error?: EdgeError): number {
    const ceiling = Math.min(this.limits.backoffMs * 2 ** (failures - 1), this.limits.maxBackoffMs);
    return Math.max((ceiling * (1 + Math.random())) / 2, error?.retryAfterMs ?? 0);
  }

  reportRetry(error: EdgeError, edge: Edge): void {
    notify(() => this.#onRetry?.(error, edge.url));
  }
}

/**
 * rejectingTokens returns a fetch function that discards the token of a request that gets the status 401. A proxy that
 * checks tokens responds with its own page, which is a transport failure, but the retry still needs a new token.
 */
function rejectingTokens(given: Config["fetch"], tokens: Tokens): typeof fetch {
  return async (url, init) => {
    // With the redirect mode "error", which connect-es sets, Node.js 20 ignores the signal after a garbage collection, so
    // a closed stream would stay open at the edge. With "manual", a redirect still fails, because of its status.
    const response = await (given ?? fetch)(url, { ...init, redirect: "manual" });
    if (response.status === 401) {
      tokens.reject(new Headers(init?.headers).get("authorization")?.replace(/^Bearer /, ""));
    }
    return response;
  };
}

/** notify calls an application's callback. An exception is reported as uncaught, so that it cannot change a call's result. */
export function notify(callback: () => void): void {
  try {
    callback();
  } catch (thrown) {
    queueMicrotask(() => {
      throw thrown;
    });
  }
}

/** authorized returns a copy of the headers with the token. */
export function authorized(headers: HeadersInit | undefined, token: string | undefined): Headers {
  const copy = new Headers(headers);
  if (token !== undefined) {
    try {
      copy.set("authorization", `Bearer ${token}`);
    } catch {
      // The exception is not kept as the cause, because it quotes the token.
      throw localError(Code.Unauthenticated, "the token contains characters that a header cannot carry");
    }
  }
  return copy;
}
