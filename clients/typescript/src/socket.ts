import { create, type DescMessage, type DescMethodStreaming, fromBinary, type MessageInitShape, type MessageShape, toBinary } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { type EdgeError, localError } from "./errors.js";
import type { Status } from "./gen/google/rpc/status_pb.js";
import { ClientFrameSchema, ServerFrameSchema } from "./gen/rkcy/edge/v1/envelope_pb.js";
import type { Scope } from "./scope.js";

/**
 * maxQueued is the number of unread events at which a stream fails, to be resumed from the last event that was read.
 * A browser's WebSocket has no flow control.
 */
const maxQueued = 4096;

/** closeUnauthorized is the close code for credentials that have expired. */
const closeUnauthorized = 3000;

/** Inbox holds the frames of one stream until its reader takes them. */
interface Inbox {
  queue: Uint8Array[];
  /** Set when the stream has ended; null if it ended without an error. */
  end?: ConnectError | null;
  wake?: () => void;
}

/** Socket carries many server streams on one WebSocket. It closes when the last of them ends. */
export class Socket {
  /** Resolves to false if the handshake fails. Browsers do not reveal the cause. */
  readonly #opened: Promise<boolean>;
  readonly #socket: WebSocket;
  readonly #silenceMs: number;
  readonly #inboxes = new Map<string, Inbox>();
  #nextId = 0;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #closed = false;

  /** Connects to an edge. The socket is considered dead if no frame arrives for silenceMs. */
  constructor(
    readonly url: string,
    readonly token: string | undefined,
    silenceMs: number,
  ) {
    this.#silenceMs = silenceMs;
    const protocols = ["rkcy.edge.v1.proto", ...(token === undefined ? [] : [`rkcy.bearer.${token}`])];
    this.#socket = new WebSocket(`${url.replace(/^http/, "ws")}/v1/ws`, protocols);
    this.#socket.binaryType = "arraybuffer";
    this.#socket.onmessage = (event) => this.#receive(event.data as ArrayBuffer);
    this.#opened = new Promise((resolve) => {
      this.#socket.onopen = () => resolve(true);
      const fail = (code: Code, what: string) => {
        resolve(false);
        this.#close(localError(code, `the WebSocket to ${url} ${what}`));
      };
      this.#socket.onclose = ({ code }) => fail(code === closeUnauthorized ? Code.Unauthenticated : Code.Unavailable, `closed with code ${code}`);
      // With the package "ws", an error without a listener would end the process.
      this.#socket.onerror = () => fail(Code.Unavailable, "has failed");
    });
    this.#expectFrame();
  }

  get closed(): boolean {
    return this.#closed;
  }

  /** Opens a stream that lasts until the scope ends. Returns undefined if the WebSocket cannot be opened. */
  async open<I extends DescMessage, O extends DescMessage>(
    method: DescMethodStreaming<I, O>,
    input: MessageShape<I>,
    scope: Scope,
  ): Promise<AsyncIterable<MessageShape<O>> | undefined> {
    const requestId = String(++this.#nextId);
    const inbox: Inbox = { queue: [] };
    this.#inboxes.set(requestId, inbox);
    scope.signal.addEventListener("abort", () => this.#release(requestId, inbox));
    if (!(await scope.wait(this.#opened))) {
      return undefined;
    }
    this.#send({ case: "request", value: { requestId, method: `${method.parent.typeName}/${method.name}`, body: toBinary(method.input, input) } });
    return (async function* () {
      for (;;) {
        const body = inbox.queue.shift();
        if (body) {
          yield fromBinary(method.output, body);
        } else if (inbox.end) {
          throw inbox.end;
        } else if (inbox.end === null) {
          return;
        } else {
          await scope.wait(new Promise<void>((resolve) => (inbox.wake = resolve)));
        }
      }
    })();
  }

  #release(requestId: string, inbox: Inbox): void {
    this.#inboxes.delete(requestId);
    if (this.#inboxes.size === 0) {
      this.#close(localError(Code.Canceled, "the WebSocket is no longer needed"));
    } else if (inbox.end === undefined) {
      this.#send({ case: "cancel", value: { requestId } });
    }
  }

  #send(kind: Extract<MessageInitShape<typeof ClientFrameSchema>, { $typeName?: never }>["kind"]): void {
    if (this.#socket.readyState === WebSocket.OPEN) {
      this.#socket.send(toBinary(ClientFrameSchema, create(ClientFrameSchema, { kind })));
    }
  }

  #receive(data: ArrayBuffer): void {
    this.#expectFrame();
    let frame;
    try {
      frame = fromBinary(ServerFrameSchema, new Uint8Array(data)).kind;
    } catch (cause) {
      return this.#close(localError(Code.Unavailable, `invalid frame from ${this.url}`, cause));
    }
    const inbox = this.#inboxes.get(frame.value?.requestId ?? "");
    if (!inbox || inbox.end !== undefined) {
      return;
    }
    if (frame.case === "response") {
      inbox.end = frame.value.outcome.case === "error" ? fromStatus(frame.value.outcome.value) : null;
    } else if (frame.case === "part" && inbox.queue.push(frame.value.body) >= maxQueued) {
      inbox.end = localError(Code.Unavailable, `the subscriber has ${maxQueued} unread events`);
      this.#send({ case: "cancel", value: { requestId: frame.value.requestId } });
    }
    inbox.wake?.();
  }

  #expectFrame(): void {
    clearTimeout(this.#timer);
    if (!this.#closed && this.#silenceMs < 2 ** 31) {
      this.#timer = setTimeout(() => this.#close(localError(Code.Unavailable, `the WebSocket to ${this.url} is silent`)), this.#silenceMs);
    }
  }

  #close(error: EdgeError): void {
    if (this.#closed) {
      return;
    }
    this.#closed = true;
    clearTimeout(this.#timer);
    this.#socket.close();
    for (const inbox of this.#inboxes.values()) {
      if (inbox.end === undefined) {
        inbox.end = error;
        inbox.wake?.();
      }
    }
  }
}

function fromStatus(status: Status): ConnectError {
  const error = new ConnectError(status.message, status.code);
  error.details = status.details.map(({ typeUrl, value }) => ({ type: typeUrl.slice(typeUrl.lastIndexOf("/") + 1), value }));
  return error;
}
