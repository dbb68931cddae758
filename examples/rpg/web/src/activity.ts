import { type EdgeClient, EdgeError, isRecorded, UnknownOutcomeError, WriteTracker } from "@rocketcycle/client";
import type { CallOptions } from "@connectrpc/connect";
import { button, byId, element } from "./dom.js";

/** Attempt is a request in the activity list. */
interface Attempt {
  readonly title: string;
  readonly entry: HTMLElement;
  readonly request: (options: CallOptions) => Promise<unknown>;
  /** The error that has left the outcome unknown. Its idempotency key makes it safe to try again. */
  doubt?: UnknownOutcomeError | undefined;
}

/**
 * Action makes one kind of write, one at a time, and shows each in the activity list. All buttons of the kind share it,
 * because the second click of a double click may hit a button that has replaced the first.
 */
export class Action {
  readonly #edge: EdgeClient;
  readonly #name: string;
  readonly #tracker = new WriteTracker<[Attempt], unknown>();

  /** The action's buttons have its name in the attribute data-action. */
  constructor(edge: EdgeClient, name: string) {
    this.#edge = edge;
    this.#name = name;
    this.#tracker.subscribe(() => this.#show());
  }

  run(title: string, request: Attempt["request"]): void {
    this.#send({ title, request, entry: element("li", "") });
  }

  button(label: string, className: string, onClick: () => void): HTMLElement {
    const b = button(label, className, onClick);
    b.dataset["action"] = this.#name;
    b.disabled = this.#tracker.snapshot().busy;
    return b;
  }

  #send(attempt: Attempt): void {
    void this.#tracker.run(this.#edge.connection, send, [attempt]);
  }

  #show(): void {
    const { state, busy, message, args } = this.#tracker.snapshot();
    const [attempt] = args!;
    const retry = () => this.button("Try again", "retry", () => this.#send(attempt));
    const show = (className: string, ...note: (Node | string)[]) => {
      attempt.entry.className = className;
      attempt.entry.replaceChildren(attempt.title, element("small", "", ...note));
    };
    if (state === "done") {
      show("done");
    } else if (state === "waiting" || state === "offline") {
      show("pending", message);
    } else if (attempt.doubt) {
      show("unknown", "This may or may not have happened. ", retry());
    } else if (state === "not-sent") {
      show("failed", `${message} `, retry());
    } else {
      show(state === "unknown" ? "unknown" : "failed", message);
    }
    if (!attempt.entry.isConnected) {
      byId("activity").prepend(attempt.entry);
    }
    document.querySelectorAll<HTMLButtonElement>(`[data-action=${this.#name}]`).forEach((b) => (b.disabled = busy));
  }
}

async function send(attempt: Attempt): Promise<unknown> {
  const key = attempt.doubt?.idempotencyKey;
  try {
    return await attempt.request(key ? { headers: { "idempotency-key": key } } : {});
  } catch (error) {
    if (error instanceof UnknownOutcomeError) {
      attempt.doubt = error;
    } else if (error instanceof EdgeError && isRecorded(error)) { // any other error says nothing about earlier attempts
      attempt.doubt = undefined;
    }
    throw error;
  }
}
