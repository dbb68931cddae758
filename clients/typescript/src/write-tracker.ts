import type { Connection } from "./connection.js";
import { notify } from "./edges.js";
import { CommittedError, EdgeError, isTemporary, NotSentError, UnknownOutcomeError } from "./errors.js";

/** doubleClickMs is the usual limit of a double click. An edge often answers sooner, so a write must not end the guard. */
const doubleClickMs = 500;

/**
 * WriteState says what has become of a write.
 *
 * - "idle": there has been none.
 * - "waiting": it is on its way.
 * - "offline": it waits for the network, until its deadline.
 * - "not-sent": it has never left the device, and never will.
 * - "refused": it has failed, and `error` says why.
 * - "unknown": it may or may not have taken effect.
 * - "done": it has taken effect.
 */
export type WriteState = "idle" | "waiting" | "offline" | "not-sent" | "refused" | "unknown" | "done";

/** WriteSnapshot describes the latest write of a button or a form. It never changes. */
export interface WriteSnapshot<Args extends unknown[], Value> {
  readonly state: WriteState;
  /** True while `run` would be ignored: until the write has ended, and for half a second at least. Disable the button. */
  readonly busy: boolean;
  /** What to tell the user, in English. It is empty if the state is "idle", "waiting" or "done". */
  readonly message: string;
  /** The arguments of that write. They tell what the state is about if the user has selected something else since. */
  readonly args: Args | undefined;
  /** The result, if the state is "done". It is missing if the write has taken effect, but its response was lost. */
  readonly value: Value | undefined;
  /** What the write has thrown, if the state is "not-sent", "refused" or "unknown". */
  readonly error: unknown;
}

const idle = { state: "idle", busy: false, message: "", args: undefined, value: undefined, error: undefined } as const;

const messages = {
  offline: "You are offline. Waiting for the connection…",
  notSent: "This could not be sent, so nothing has changed.",
  unknown: "There was no answer. This may have taken effect, so check before you try again.",
};

/** WriteTracker runs one write at a time, and holds its state. */
export class WriteTracker<Args extends unknown[], Value> {
  readonly #listeners = new Set<() => void>();
  #snapshot: WriteSnapshot<Args, Value> = idle;

  readonly snapshot = (): WriteSnapshot<Args, Value> => this.#snapshot;

  readonly subscribe = (listener: () => void): (() => void) => {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  };

  /** Calls `send`, unless the tracker is busy. It never throws. */
  async run(connection: Connection, send: (...args: Args) => Promise<Value>, args: Args): Promise<void> {
    if (this.#snapshot.busy) {
      return;
    }
    const doubleClickOver = new Promise((resolve) => setTimeout(resolve, doubleClickMs));
    this.#update({ ...idle, state: "waiting", busy: true, args });
    const unsubscribe = connection.subscribe(({ offline }) => {
      this.#update(offline ? { state: "offline", message: messages.offline } : { state: "waiting", message: "" });
    });
    let outcome: Partial<WriteSnapshot<Args, Value>>;
    try {
      outcome = { state: "done", message: "", value: await send(...args) };
    } catch (error) {
      outcome = outcomeOf(error);
    }
    unsubscribe();
    this.#update(outcome);
    await doubleClickOver;
    this.#update({ busy: false });
  }

  #update(change: Partial<WriteSnapshot<Args, Value>>): void {
    this.#snapshot = { ...this.#snapshot, ...change };
    for (const listener of [...this.#listeners]) {
      notify(listener);
    }
  }
}

function outcomeOf(error: unknown): { state: WriteState; message: string; error?: unknown } {
  if (error instanceof CommittedError) {
    return { state: "done", message: "" };
  }
  if (error instanceof NotSentError) {
    return { state: "not-sent", message: messages.notSent, error };
  }
  if (!(error instanceof EdgeError)) { // such as the page's own check of a field
    return { state: "refused", message: error instanceof Error ? error.message : String(error), error };
  }
  // A request that is harmless to repeat, such as a login, ends with its last error even if no edge has answered.
  const unanswered = error.reason === "" && isTemporary(error);
  if (error instanceof UnknownOutcomeError || unanswered) {
    return { state: "unknown", message: messages.unknown, error };
  }
  return { state: "refused", message: error.rawMessage, error };
}
