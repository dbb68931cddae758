import type { Interceptor } from "@connectrpc/connect";
import type { EdgeError } from "./errors.js";
import type { TokenProvider } from "./tokens.js";

/** Config configures an EdgeClient. */
export interface Config {
  /** The base URLs of the edges' HTTP ports. The client starts with the first, and fails over to the next. */
  urls: readonly string[];
  /** A bearer token or an API key, or a function that returns one. */
  token?: string | TokenProvider;
  /**
   * The time limit of a request, unless the call sets its own. It includes the wait for the network and for earlier
   * writes, and nothing else limits the number of attempts. Default 30,000.
   */
  timeoutMs?: number;
  /**
   * Run one write at a time, so that writes take effect in the order of their calls. Unless there are interceptors, those
   * that are waiting travel in one request. Turn it off in a server that shares the client among many users. Default true.
   */
  ordered?: boolean;
  /** The delay before the first retry. It doubles with each attempt, and has random jitter. Default 100. */
  backoffMs?: number;
  /** The limit to which the delay grows, unless the edge asks for a longer one. Default 5,000. */
  maxBackoffMs?: number;
  /**
   * A connection that is silent for this long is presumed dead. A subscription is then reopened at the next edge. A
   * request is sent again with the same idempotency key, and the first response counts. The client asks for at least
   * two heartbeats in this time, but gets at most four per second. Default 10,000.
   */
  idleMs?: number;
  /**
   * Carry all subscriptions on one WebSocket. Over HTTP/1.1, a browser opens only six connections to a host for all
   * its tabs, and each subscription would occupy one. Default: true in browsers for http: URLs, which never use HTTP/2.
   *
   * If it is set to true and there are no interceptors, calls share that WebSocket too.
   */
  webSocket?: boolean;
  /** Called before each retry of a request or subscription, with the error and the edge of the failed attempt. */
  onRetry?: (error: EdgeError, url: string) => void;
  /** Interceptors of connect-es. They run for each attempt, except for subscriptions on a WebSocket. */
  interceptors?: Interceptor[];
  /** Replaces the global fetch function. */
  fetch?: typeof globalThis.fetch;
}

/** Limits holds the numeric settings of a Config. */
export type Limits = Required<Pick<Config, "timeoutMs" | "backoffMs" | "maxBackoffMs" | "idleMs">>;

/** limitsOf applies the defaults, and throws a RangeError for an invalid setting. */
export function limitsOf(config: Config): Limits {
  const { timeoutMs = 30_000, backoffMs = 100, maxBackoffMs = 5_000, idleMs = 10_000 } = config;
  const limits = { timeoutMs, backoffMs, maxBackoffMs, idleMs };
  for (const [name, value] of Object.entries(limits)) {
    if (!(value > 0)) {
      throw new RangeError(`${name} is ${value}, but must be positive`);
    }
  }
  return limits;
}
