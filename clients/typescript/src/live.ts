import { Code } from "@connectrpc/connect";
import { notify } from "./edges.js";
import { type EdgeError, localError } from "./errors.js";
import { Scope } from "./scope.js";
import type { FollowOptions } from "./streams.js";

/**
 * LiveState is "loading" until the data is first complete, and then "live". While it is "reconnecting", or after it has
 * been "closed" or has "failed", the data is the last that was known. The last two states are final. After a failure
 * because the user may no longer see the data, there is none.
 */
export type LiveState = "loading" | "live" | "reconnecting" | "closed" | "failed";

/** Status is the part of a snapshot that is not data. Only a live query can be "rejected". */
export interface Status {
  readonly state: LiveState | "rejected";
  readonly error?: EdgeError;
}

/**
 * Follow reads a stream that it opens with the options, and publishes what it learns. If a reopened stream has no news,
 * it publishes its latest snapshot again, which ends the state "reconnecting".
 */
export type Follow<Snapshot> = (publish: (snapshot: Snapshot) => void, options: FollowOptions) => Promise<void>;

/** Live holds the latest snapshot of a subscription. It adds the states of the connection to those that Follow publishes. */
export class Live<Snapshot extends Status> {
  readonly #scope: Scope;
  readonly #listeners = new Set<(snapshot: Snapshot) => void>();
  #snapshot: Snapshot;

  /** Starts the subscription. `loading` is its first snapshot, which has no data. */
  constructor(loading: Snapshot, signal: AbortSignal | undefined, follow: Follow<Snapshot>) {
    this.#scope = new Scope(signal);
    this.#snapshot = loading;
    void this.#run(loading, follow);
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

  async #run(loading: Snapshot, follow: Follow<Snapshot>): Promise<void> {
    const onRetry = (error: EdgeError) => {
      const state = this.#snapshot.state === "loading" ? "loading" : "reconnecting";
      this.#publish({ ...this.#snapshot, state, error });
    };
    try {
      await follow((snapshot) => this.#publish(snapshot), { signal: this.#scope.signal, onRetry });
      throw localError(Code.Internal, "the edge ended the subscription without an error");
    } catch (thrown) {
      const error = thrown as EdgeError;
      const closed = error.code === Code.Canceled && error.reason === "";
      // The user may no longer see what the subscription has delivered.
      const revoked = error.code === Code.Unauthenticated || error.code === Code.PermissionDenied;
      const { error: _, ...last } = revoked ? loading : this.#snapshot;
      this.#publish((closed ? { ...last, state: "closed" } : { ...last, state: "failed", error }) as Snapshot);
      this.#scope.end();
    }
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
