import { Code, ConnectError } from "@connectrpc/connect";
import { ConnectionStore } from "./connection.js";
import { authorized, type Edge, type Edges } from "./edges.js";
import { attemptError, blamesEdge, type EdgeError } from "./errors.js";
import { ClockService } from "./gen/rkcy/edge/v1/clock_pb.js";
import { Scope } from "./scope.js";

/**
 * Network knows whether an edge can be reached.
 *
 * An attempt that gets no answer makes the network suspect. Further attempts then wait in `reachable`, while a single
 * search asks the edges for the time until one answers. A browser does not tell whether a failed request has left the
 * device, so holding writes back is the only way to know that they were not sent.
 *
 * The browser's events are only hints. For example, a page that is "offline" can still reach localhost.
 */
export class Network {
  readonly connection = new ConnectionStore(() => this.#startOrStopSearch());
  readonly #edges: Edges;
  /** It ends when the client is closed. */
  readonly #lifetime: Scope;
  readonly #waiters = new Set<() => void>();
  readonly #watchers = new Set<(cutoff: number) => void>();
  #suspect = false;
  #search: Scope | undefined;

  constructor(edges: Edges) {
    this.#edges = edges;
    this.#lifetime = edges.enter(undefined);
    const options = { signal: this.#lifetime.signal };
    // A connection rarely survives a change of networks, but nothing reports its end.
    globalThis.addEventListener?.("online", () => this.#interrupt(Infinity), options);
    globalThis.addEventListener?.("offline", () => this.#goOffline(), options);
    const wake = () => document.visibilityState === "visible" && this.#interrupt(this.#missedHeartbeat());
    globalThis.document?.addEventListener("visibilitychange", wake, options);
    globalThis.document?.addEventListener("resume", wake, options);
    if (globalThis.navigator?.onLine === false) {
      this.#goOffline();
    }
  }

  get isSuspect(): boolean {
    return this.#suspect;
  }

  /** Returns at once unless the network is suspect, and otherwise when an edge has answered. Throws if the scope ends. */
  async reachable(scope: Scope): Promise<void> {
    while (this.#suspect) {
      let wake = () => {};
      const answered = new Promise<void>((resolve) => (wake = resolve));
      this.#waiters.add(wake);
      this.#startOrStopSearch();
      try {
        await scope.wait(answered);
      } finally {
        this.#waiters.delete(wake);
        this.#startOrStopSearch();
      }
    }
  }

  /** Takes note of a failed attempt. If the edge is to blame, the next attempt uses another. */
  failed(edge: Edge, error: EdgeError): void {
    if (!blamesEdge(error)) {
      return;
    }
    this.#edges.leave(edge);
    if (error.reason === "") { // no edge has answered
      this.#edges.closeSilentSockets(this.#missedHeartbeat());
      this.suspect();
    }
  }

  /** Holds back further attempts until an edge has answered. */
  suspect(): void {
    this.#suspect = true;
    this.#startOrStopSearch();
  }

  /**
   * Calls the watcher, until the signal aborts, whenever connections may have died. An attempt should then be replaced
   * if it has been silent since before the cutoff. That is a time of Date.now, because other clocks stop during sleep.
   */
  watch(signal: AbortSignal, watcher: (cutoff: number) => void): void {
    if (!signal.aborted) {
      this.#watchers.add(watcher);
      signal.addEventListener("abort", () => this.#watchers.delete(watcher));
    }
  }

  /** Returns the time since which every healthy stream has had a heartbeat. */
  #missedHeartbeat(): number {
    return Date.now() - 1.5 * this.#edges.heartbeatMs;
  }

  #goOffline(): void {
    this.#suspect = true;
    this.connection.update({ offline: true });
    this.#interrupt(Infinity);
  }

  #interrupt(cutoff: number): void {
    this.#edges.closeSilentSockets(cutoff);
    [...this.#watchers].forEach((watcher) => watcher(cutoff));
    // A new search does not wait for the backoff of the old one.
    this.#stopSearch();
    this.#startOrStopSearch();
  }

  /** A search runs only while someone needs its result. Its timers would otherwise keep a program from exiting. */
  #startOrStopSearch(): void {
    if (!this.#suspect || (this.#waiters.size === 0 && !this.connection.watched)) {
      this.#stopSearch();
    } else if (!this.#search) {
      this.#search = new Scope(this.#lifetime.signal);
      this.#probeEdges(this.#search).catch(() => {}); // it throws when the search ends
    }
  }

  #stopSearch(): void {
    this.#search?.end();
    this.#search = undefined;
  }

  async #probeEdges(search: Scope): Promise<never> {
    const edges = this.#edges;
    for (let probes = 1; ; probes++) {
      const edge = edges.current;
      const triedAll = probes >= edges.count;
      const round = new Scope(search.signal);
      const backoff = round.sleep(triedAll ? edges.delay(probes - edges.count + 1) : 0).catch(() => {});
      // The next probe does not wait for a slow one, which can still succeed.
      await Promise.race([this.#probe(edge, search), round.sleep(edges.limits.idleMs / 5)]);
      search.signal.throwIfAborted();
      edges.leave(edge);
      if (triedAll) {
        this.connection.update({ offline: true });
      }
      await backoff;
      round.end();
      search.signal.throwIfAborted();
    }
  }

  /** Asks an edge for the time, and ends the search if it answers. */
  async #probe(edge: Edge, search: Scope): Promise<void> {
    const edges = this.#edges;
    // A longer timeout would let unanswered probes occupy all six connections that a browser opens to a host.
    const timeoutMs = Math.max(edges.limits.idleMs, 2 * edges.limits.maxBackoffMs);
    try {
      // The edge needs no token for this, but a proxy might. Getting a new one would need the network.
      await edge.transport.unary(ClockService.method.getTime, search.signal, timeoutMs, authorized(undefined, edges.tokens.cached), {});
    } catch (thrown) {
      const refusedByEdge = attemptError(thrown, edge.url).reason !== "";
      const wantsToken = [Code.Unauthenticated, Code.PermissionDenied].includes(ConnectError.from(thrown).code);
      if (!refusedByEdge && !wantsToken) {
        return;
      }
    }
    if (search.error) {
      return;
    }
    edges.use(edge);
    this.#suspect = false;
    this.#stopSearch();
    this.#waiters.forEach((wake) => wake());
    this.connection.update({ offline: false });
  }
}
