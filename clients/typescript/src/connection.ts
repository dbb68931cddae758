import { notify } from "./edges.js";

/** ConnectionSnapshot is what a page can show about its client's connection. It never changes. */
export interface ConnectionSnapshot {
  /** Whether the client has tried all edges, and none has answered since. */
  readonly offline: boolean;
  /** The number of writes that have been called and have not ended, including any that is in transit. */
  readonly waitingWrites: number;
}

export const idleConnection: ConnectionSnapshot = { offline: false, waitingWrites: 0 };

/** Connection holds the latest ConnectionSnapshot of a client. */
export interface Connection {
  /** Returns the current state. */
  readonly snapshot: () => ConnectionSnapshot;
  /** Calls the listener now and after each change, until the returned function is called. */
  readonly subscribe: (listener: (snapshot: ConnectionSnapshot) => void) => () => void;
}

/** ConnectionStore is the side of a Connection that the client updates. */
export class ConnectionStore implements Connection {
  readonly #listeners = new Set<(snapshot: ConnectionSnapshot) => void>();
  readonly #onWatchedChange: () => void;
  #snapshot = idleConnection;

  constructor(onWatchedChange: () => void) {
    this.#onWatchedChange = onWatchedChange;
  }

  get watched(): boolean {
    return this.#listeners.size > 0;
  }

  readonly snapshot = (): ConnectionSnapshot => this.#snapshot;

  readonly subscribe = (listener: (snapshot: ConnectionSnapshot) => void): (() => void) => {
    this.#listeners.add(listener);
    this.#onWatchedChange();
    notify(() => listener(this.#snapshot));
    return () => {
      this.#listeners.delete(listener);
      this.#onWatchedChange();
    };
  };

  update(change: Partial<ConnectionSnapshot>): void {
    const next = { ...this.#snapshot, ...change };
    if (next.offline === this.#snapshot.offline && next.waitingWrites === this.#snapshot.waitingWrites) {
      return;
    }
    this.#snapshot = next;
    for (const listener of [...this.#listeners]) {
      notify(() => listener(this.#snapshot)); // an earlier listener may have started a write
    }
  }
}
