import { toBinary } from "@bufbuild/protobuf";
import { Code } from "@connectrpc/connect";
import type { ConnectionStore } from "./connection.js";
import type { Edge } from "./edges.js";
import { frameBytes, maxItems, maxTimeoutMs } from "./envelope.js";
import { localError, UnknownOutcomeError } from "./errors.js";
import { type Envelope, EnvelopeSchema } from "./gen/rkcy/edge/v1/envelope_pb.js";
import type { Queues, Ticket } from "./queue.js";
import type { Scope } from "./scope.js";

/** Write is a call that may have side effects. */
export interface Write {
  readonly scope: Scope;
  /** Returns the milliseconds until its deadline, or 0 if there is none. */
  timeLeft(): number;
  /** Returns its request, or undefined if that cannot be part of a queue with the given token. */
  envelope(token: string | undefined): Envelope | undefined;
  /** Tells it that this envelope has been sent. */
  takeTicket(envelope: Envelope, ticket: Ticket): void;
  /** Makes it give up any ticket that it has not used. */
  dropTicket(): void;
}

/**
 * Writes counts a client's unfinished writes, and keeps them in order. Only the oldest makes attempts, but an attempt
 * can carry the writes that wait behind it. Each of those looks at its ticket when its turn comes.
 */
export class Writes {
  readonly #ordered: boolean;
  readonly #connection: ConnectionStore;
  readonly #queues: Queues;
  /** The unfinished writes in the order of their calls. `start` gives one its turn. */
  readonly #unfinished = new Map<Write, { start: () => void; ended: Promise<void> }>();
  /** The writes of the last queue. */
  #carried: Write[] = [];

  constructor(ordered: boolean, connection: ConnectionStore, queues: Queues) {
    this.#ordered = ordered;
    this.#connection = connection;
    this.#queues = queues;
  }

  /** Waits until the writes that are unfinished now have ended, in whatever way. Throws if the scope ends first. */
  async ended(scope: Scope): Promise<void> {
    await scope.wait(Promise.all([...this.#unfinished.values()].map(({ ended }) => ended)));
  }

  /** Calls `send`, which must first wait for its turn: that is undefined, or resolves when all earlier writes have ended. */
  async run<T>(write: Write, send: (turn: Promise<void> | undefined) => Promise<T>): Promise<T> {
    const waits = this.#ordered && this.#unfinished.size > 0;
    let end = () => {};
    const ended = new Promise<void>((resolve) => (end = resolve));
    const turn = new Promise<void>((start) => this.#unfinished.set(write, { start, ended }));
    this.#connection.update({ waitingWrites: this.#unfinished.size });
    try {
      return await send(waits ? turn : undefined);
    } catch (error) {
      if (this.#ordered && error instanceof UnknownOutcomeError) {
        // This write may still take effect, and would then come after the ones that are waiting.
        const all = [...this.#unfinished.keys()];
        const reason = localError(Code.Aborted, "an earlier write has an unknown outcome", error);
        all.slice(all.indexOf(write) + 1).forEach(({ scope }) => scope.end(reason));
      }
      throw error;
    } finally {
      this.#unfinished.delete(write);
      end();
      const [oldest] = this.#unfinished.values();
      oldest?.start(); // it may have started already
      this.#connection.update({ waitingWrites: this.#unfinished.size });
    }
  }

  /** Begins an attempt of the oldest write. If others can go with it, this sends them all, and gives each a ticket. */
  sendTogether(edge: Edge, token: string | undefined): void {
    // Their stream has failed the oldest write, so they must not each wait for it in turn.
    this.#carried.splice(0).forEach((write) => write.dropTicket());
    if (!this.#ordered || this.#unfinished.size < 2 || !this.#queues.usable) {
      return;
    }
    const envelopes = new Map<Write, Envelope>();
    let bytes = 0;
    for (const write of this.#unfinished.keys()) {
      const envelope = write.envelope(token);
      bytes += envelope ? toBinary(EnvelopeSchema, envelope).length : Infinity;
      if (!envelope || bytes > frameBytes || envelopes.size === maxItems) {
        break;
      }
      envelopes.set(write, envelope);
    }
    if (envelopes.size < 2) {
      return;
    }
    this.#carried = [...envelopes.keys()];
    const timeoutMs = Math.min(Math.max(...this.#carried.map((write) => write.timeLeft())), maxTimeoutMs);
    const tickets = this.#queues.send(edge, token, [...envelopes.values()], timeoutMs);
    [...envelopes].forEach(([write, envelope], i) => write.takeTicket(envelope, tickets[i] as Ticket));
  }
}
