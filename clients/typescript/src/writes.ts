import { Code } from "@connectrpc/connect";
import type { ConnectionStore } from "./connection.js";
import { localError, UnknownOutcomeError } from "./errors.js";
import type { Scope } from "./scope.js";

/** Writes counts a client's unfinished writes, and keeps them in order by sending one at a time. */
export class Writes {
  readonly #ordered: boolean;
  readonly #connection: ConnectionStore;
  /** The unfinished writes in the order of their calls. `start` gives one its turn. */
  readonly #queue = new Map<Scope, { start: () => void; ended: Promise<void> }>();

  constructor(ordered: boolean, connection: ConnectionStore) {
    this.#ordered = ordered;
    this.#connection = connection;
  }

  /** Waits until the writes that are unfinished now have ended, in whatever way. Throws if the scope ends first. */
  async ended(scope: Scope): Promise<void> {
    await scope.wait(Promise.all([...this.#queue.values()].map(({ ended }) => ended)));
  }

  /** Calls `send` when all earlier writes have ended. Throws if the scope ends first. */
  async run<T>(scope: Scope, send: () => Promise<T>): Promise<T> {
    const waits = this.#ordered && this.#queue.size > 0;
    let end = () => {};
    const ended = new Promise<void>((resolve) => (end = resolve));
    const turn = new Promise<void>((start) => this.#queue.set(scope, { start, ended }));
    this.#connection.update({ waitingWrites: this.#queue.size });
    try {
      if (waits) {
        await scope.wait(turn);
      }
      return await send();
    } catch (error) {
      if (this.#ordered && error instanceof UnknownOutcomeError) {
        // This write may still take effect, and would then come after the ones that are waiting.
        for (const waiting of this.#queue.keys()) {
          waiting.end(localError(Code.Aborted, "an earlier write has an unknown outcome", error));
        }
      }
      throw error;
    } finally {
      this.#queue.delete(scope);
      end();
      const [oldest] = this.#queue.values();
      oldest?.start(); // it may have started already
      this.#connection.update({ waitingWrites: this.#queue.size });
    }
  }
}
