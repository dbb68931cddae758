import { Code } from "@connectrpc/connect";
import { notify } from "./edges.js";
import { type EdgeError, localError } from "./errors.js";
import { Scope } from "./scope.js";
import type { FollowOptions, Streams } from "./streams.js";

/**
 * LiveState is "loading" until the data is first complete, and then "live". It is "stale" while the edge is connected but
 * has been unable to refresh the data for several seconds. In that state, while it is "reconnecting", or after it has
 * been "closed" or has "failed", the data is the last that was known. Only the last two states are final. After a
 * failure because the user may no longer see the data, there is none.
 */
export type LiveState = "loading" | "live" | "stale" | "reconnecting" | "closed" | "failed";

/** Status is the part of a snapshot that is not data. Only a live query can be "rejected". */
export interface Status {
  readonly state: LiveState | "rejected";
  readonly error?: EdgeError;
}

/** Source is all that differs between the kinds of subscriptions. It has one stream at a time. */
export interface Source<Snapshot, Event extends { stale: boolean } = { stale: boolean }> {
  /**
   * Calls `streams.follow`. It must call `begin` before it makes the request of each attempt. If that returns true, the attempt's
   * first update must reflect all acknowledged writes.
   */
  follow(streams: Streams, begin: () => boolean, options: FollowOptions): AsyncIterable<Event>;
  isHeartbeat(event: Event): boolean;
  /** Returns the snapshot after an event, or undefined if the update continues. Without news, it is the same object. */
  apply(event: Event): Snapshot | undefined;
  /** True if the next request is for more data than the current stream has. */
  readonly grows?: boolean;
  /** Goes back to the last request that has worked if the error refuses a larger one, and reports whether it has. */
  shrink?(error: EdgeError): boolean;
}

/** maxRefreshes limits the subscriptions that one wait reopens at a time. Each counts twice toward the edge's limits. */
const maxRefreshes = 16;

/** Subscriptions is what the subscriptions of one client share. */
export class Subscriptions {
  readonly streams: Streams;
  /** Reports whether the client has written anything. */
  readonly hasWritten: () => boolean;
  /** Has a function for each open subscription, which calls its method `refresh`. */
  readonly open = new Set<() => Promise<void>>();

  constructor(streams: Streams, hasWritten: () => boolean) {
    this.streams = streams;
    this.hasWritten = hasWritten;
  }

  /** Refreshes the subscriptions that are open now. Throws if the scope ends first. */
  async refresh(scope: Scope): Promise<void> {
    const queue = [...this.open];
    const work = async () => {
      for (let refresh = queue.shift(); refresh; refresh = queue.shift()) {
        await scope.wait(refresh());
      }
    };
    await Promise.all(Array.from({ length: maxRefreshes }, work));
  }
}

/**
 * Live holds the latest snapshot of a subscription. It adds the states of the connection to those that its Source
 * returns. To refresh the data, it subscribes again; see docs/design/live-queries.md#waiting-for-ones-own-writes.
 */
export class Live<Snapshot extends Status> {
  readonly #subscriptions: Subscriptions;
  readonly #source: Source<Snapshot>;
  readonly #loading: Snapshot;
  readonly #scope: Scope;
  readonly #listeners = new Set<(snapshot: Snapshot) => void>();
  readonly #refresh = () => this.refresh();
  #snapshot: Snapshot;
  /** The lifetime of the stream whose events count. */
  #stream: Scope | undefined;
  /** The last result of the source, or undefined until the current attempt has had one. */
  #latest: Snapshot | undefined;
  /** The refresh that waits for the next request. All who ask meanwhile share it. */
  #wanted: { done: Promise<void>; resolve: () => void } | undefined;
  /** The refreshes that preceded the current request, and so end with its first update. */
  #requested: (() => void)[] = [];
  /** True while no request is made because nobody is signed in. No refresh waits for that. */
  #needsUser = false;

  /** Starts the subscription. `loading` is its first snapshot, which has no data. */
  constructor(subscriptions: Subscriptions, loading: Snapshot, signal: AbortSignal | undefined, source: Source<Snapshot>) {
    this.#subscriptions = subscriptions;
    this.#source = source;
    this.#loading = loading;
    this.#scope = new Scope(signal);
    this.#snapshot = loading;
    subscriptions.open.add(this.#refresh);
    void this.#read();
  }

  /** Returns the current state. */
  readonly snapshot = (): Snapshot => this.#snapshot;

  /** Calls the listener now and after each change, until the returned function is called. */
  readonly subscribe = (listener: (snapshot: Snapshot) => void): (() => void) => {
    this.#listeners.add(listener);
    notify(() => listener(this.#snapshot));
    return () => void this.#listeners.delete(listener);
  };

  /** Ends the subscription. */
  close(): void {
    this.#scope.end();
  }

  /** Waits for a live snapshot that satisfies the condition. Throws if the subscription ends first. */
  protected untilSnapshot(condition: (snapshot: Snapshot) => boolean): Promise<Snapshot> {
    return new Promise((resolve, reject) => {
      const check = (snapshot: Snapshot) => {
        try {
          if (snapshot.state === "closed" || snapshot.state === "failed") {
            throw snapshot.error ?? localError(Code.Canceled, "the subscription is closed");
          }
          if (snapshot.state !== "live" || !condition(snapshot)) {
            return;
          }
          resolve(snapshot);
        } catch (thrown) {
          reject(thrown);
        }
        this.#listeners.delete(check);
      };
      this.subscribe(check);
    });
  }

  /** Waits until the listeners have had the result of a request that was made after the call, or the subscription ends. */
  protected refresh(): Promise<void> {
    if (!this.#subscriptions.open.has(this.#refresh) || this.#needsUser) {
      return Promise.resolve();
    }
    if (!this.#wanted) {
      let resolve = () => {};
      const done = new Promise<void>((settle) => (resolve = settle));
      this.#wanted = { done, resolve };
    }
    const { done } = this.#wanted;
    this.#reopenIfWanted();
    return done;
  }

  #reopenIfWanted(): void {
    // An attempt may deliver its first update before it is replaced. Otherwise steady writes could starve it.
    if (this.#wanted && this.#latest) {
      void this.#read();
    }
  }

  /** Opens a stream in place of the current one, and reads it until it ends. */
  async #read(): Promise<void> {
    // Until the new stream works, the old one keeps the connection open, and a list's rows in the edge's memory.
    const previous = this.#stream;
    if (this.#source.grows) {
      previous?.end(); // the edge cannot reuse its rows, and they would count toward the user's share
    }
    const stream = new Scope(this.#scope.signal);
    this.#stream = stream;
    this.#latest = undefined;
    const begin = () => {
      if (stream !== this.#stream) {
        stream.end();
        throw stream.error;
      }
      this.#latest = undefined;
      this.#needsUser = false;
      if (this.#wanted) {
        this.#requested.push(this.#wanted.resolve);
        this.#wanted = undefined;
      }
      return this.#requested.length > 0 || this.#subscriptions.hasWritten();
    };
    const onRetry = (error: EdgeError) => {
      if (stream !== this.#stream) {
        return stream.end();
      }
      previous?.end();
      this.#latest = undefined;
      this.#source.shrink?.(error);
      const state = this.#snapshot.state === "loading" ? "loading" : "reconnecting";
      this.#publish({ ...this.#snapshot, state, error });
    };
    const onNeedsUser = () => {
      if (stream === this.#stream) {
        this.#needsUser = true;
        this.#endRefreshes();
      }
    };
    try {
      const options = { signal: stream.signal, onRetry, onNeedsUser };
      for await (const event of this.#source.follow(this.#subscriptions.streams, begin, options)) {
        if (stream === this.#stream) {
          previous?.end();
          this.#take(event);
        }
      }
      throw localError(Code.Internal, "the edge ended the subscription without an error");
    } catch (thrown) {
      if (stream !== this.#stream) {
        return;
      }
      if (this.#source.shrink?.(thrown as EdgeError)) {
        void this.#read();
      } else {
        this.#finish(thrown as EdgeError);
      }
    } finally {
      previous?.end();
      stream.end();
    }
  }

  #take(event: { stale: boolean }): void {
    if (this.#source.isHeartbeat(event)) {
      if (this.#latest && event.stale !== (this.#snapshot.state === "stale")) {
        this.#publish(event.stale ? { ...this.#latest, state: "stale" } : this.#latest);
      }
      return;
    }
    const next = this.#source.apply(event);
    if (!next) {
      return;
    }
    // Only the first update of a stream is known to be current. A later one may have been delayed itself.
    const stale = this.#latest !== undefined && this.#snapshot.state === "stale";
    this.#latest = next;
    this.#requested.splice(0).forEach((resolve) => resolve()); // their callers continue after the listeners
    this.#publish(stale ? { ...next, state: "stale" } : next);
    this.#reopenIfWanted();
  }

  #endRefreshes(): void {
    this.#wanted?.resolve();
    this.#wanted = undefined;
    this.#requested.splice(0).forEach((resolve) => resolve());
  }

  #finish(error: EdgeError): void {
    this.#subscriptions.open.delete(this.#refresh);
    this.#endRefreshes();
    const closed = error.code === Code.Canceled && error.reason === "";
    // The user may no longer see what the subscription has delivered.
    const revoked = error.code === Code.Unauthenticated || error.code === Code.PermissionDenied || error.reason === "USER_CHANGED";
    const { error: _, ...last } = revoked ? this.#loading : this.#snapshot;
    this.#publish((closed ? { ...last, state: "closed" } : { ...last, state: "failed", error }) as Snapshot);
    this.#scope.end();
  }

  #publish(next: Snapshot): void {
    if (next === this.#snapshot) {
      return;
    }
    this.#snapshot = next;
    for (const listener of [...this.#listeners]) {
      notify(() => listener(next));
    }
  }
}
