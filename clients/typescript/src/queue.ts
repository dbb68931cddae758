import { createClient } from "@connectrpc/connect";
import { authorized, type Edge, type Edges } from "./edges.js";
import { CarrierBroken } from "./envelope.js";
import { attemptError, neverConnected } from "./errors.js";
import { type Envelope, type QueueResult, QueueService, type Response } from "./gen/rkcy/edge/v1/envelope_pb.js";
import type { Scope } from "./scope.js";

/** Ticket is an attempt at a write that has been sent together with others. Until it is skipped, it may take effect. */
export interface Ticket {
  readonly edge: Edge;
  readonly token: string | undefined;
  /** It is undefined if the ticket is skipped, and fails with CarrierBroken if the stream ends without an answer. */
  readonly response: Promise<Response | undefined>;
  /** Whether it is certain that this attempt has not started, and never will. */
  skipped: boolean;
  /** Says that nobody waits for the response. */
  leave(): void;
}

interface Unanswered {
  ticket: Ticket;
  resolve: (response: Response | undefined) => void;
  reject: (error: CarrierBroken) => void;
}

/** Queues sends several writes in one request, which the edge runs in order. See docs/design/edge.md#queued-writes. */
export class Queues {
  readonly #edges: Edges;
  /** The number of consecutive queues that have had no response. */
  #failures = 0;
  #pausedUntil = 0;

  constructor(edges: Edges) {
    this.#edges = edges;
  }

  /** Whether a queue is worth trying. An older edge, or a proxy, may refuse them all. */
  get usable(): boolean {
    return !this.#edges.intercepts && performance.now() >= this.#pausedUntil;
  }

  /** Sends the requests, and returns a ticket for each. A timeout of 0 means the edge's default. */
  send(edge: Edge, token: string | undefined, requests: Envelope[], timeoutMs: number): Ticket[] {
    const scope = this.#edges.enter(undefined);
    const unanswered: Unanswered[] = [];
    const wanted = new Set<Ticket>();
    const tickets = requests.map(() => {
      let settle!: Omit<Unanswered, "ticket">;
      const response = new Promise<Response | undefined>((resolve, reject) => (settle = { resolve, reject }));
      response.catch(() => {}); // the write may have left
      const leave = () => {
        wanted.delete(ticket);
        // That stops the edge. After the last answer, it would only cost the connection.
        if (wanted.size === 0 && unanswered.length > 0) {
          scope.end();
        }
      };
      const ticket: Ticket = { edge, token, response, skipped: false, leave };
      wanted.add(ticket);
      unanswered.push({ ticket, ...settle });
      return ticket;
    });
    const results = createClient(QueueService, edge.transport)
      .run({ requests }, { signal: scope.signal, timeoutMs, headers: authorized(undefined, token) });
    void this.#receive(edge, results, unanswered, scope);
    return tickets;
  }

  async #receive(edge: Edge, results: AsyncIterable<QueueResult>, unanswered: Unanswered[], scope: Scope): Promise<void> {
    const count = unanswered.length;
    let started = false;
    let failure = "the stream has ended early";
    const skipRest = () => {
      for (const { ticket, resolve } of unanswered.splice(0)) {
        ticket.skipped = true;
        resolve(undefined);
      }
    };
    try {
      for await (const { response, last } of results) {
        started = true;
        if (response) {
          this.#failures = 0;
          unanswered.shift()?.resolve(response);
        }
        if (last) {
          skipRest();
          scope.expireIn(this.#edges.limits.idleMs);
        }
      }
    } catch (thrown) {
      // Once the edge has begun, even an error of its own may have come in place of a response.
      const error = attemptError(thrown, edge.url);
      failure = error.rawMessage;
      if (!started && !scope.error && (error.reason !== "" || neverConnected(error))) {
        this.#pause();
        skipRest();
      }
    }
    if (unanswered.length === count) {
      this.#pause();
    }
    unanswered.splice(0).forEach(({ reject }) => reject(new CarrierBroken(failure)));
    scope.end();
  }

  #pause(): void {
    this.#pausedUntil = performance.now() + this.#edges.delay(++this.#failures);
  }
}
