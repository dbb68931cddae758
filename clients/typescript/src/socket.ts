import { create, type DescMessage, type DescMethodStreaming, type DescMethodUnary, fromBinary, type MessageInitShape, type MessageShape, toBinary } from "@bufbuild/protobuf";
import { Code, ConnectError, type UnaryResponse } from "@connectrpc/connect";
import { CarrierBroken, frameBytes, fromResponse, largeBytes, maxItems, toEnvelope } from "./envelope.js";
import { type EdgeError, fromStatus, localError } from "./errors.js";
import { ClientFrameSchema, type Response, ServerFrameSchema } from "./gen/rkcy/edge/v1/envelope_pb.js";
import type { Scope } from "./scope.js";

/**
 * maxQueued is the number of unread events at which a stream fails, to be resumed from the last event that was read.
 * A browser's WebSocket has no flow control.
 */
const maxQueued = 4096;

/** closeUnauthorized is the close code for credentials that have expired. */
const closeUnauthorized = 3000;

/** lingerMs is the time for which a socket that carries calls stays open without any. */
const lingerMs = 5_000;

/** Inbox holds what has arrived for one stream or call until its reader takes it. */
interface Inbox {
  queue: Uint8Array[];
  response?: Response;
  /** Set when the stream has ended; null if it ended without an error. */
  end?: ConnectError | null;
  wake?: () => void;
}

/** Socket carries many server streams and calls on one WebSocket. It closes when the last of them ends. */
export class Socket {
  readonly url: string;
  readonly token: string | undefined;
  /** When the last frame arrived, by Date.now. */
  heardAt = Date.now();
  /** Resolves to false if the handshake fails. Browsers do not reveal the cause. */
  readonly #opened: Promise<boolean>;
  readonly #socket: WebSocket;
  readonly #inboxes = new Map<string, Inbox>();
  #nextId = 0;
  #closed = false;
  /** The requests and cancellations of the next frame. In protobuf, the concatenation of frames is a frame. */
  #unsent: Uint8Array[] = [];
  #unsentBytes = 0;
  /** Set while a recent call keeps the socket open. */
  #linger: ReturnType<typeof setTimeout> | undefined;
  /** The methods that have returned a large response. */
  readonly #large = new Set<string>();

  /** Connects to an edge. */
  constructor(url: string, token: string | undefined) {
    this.url = url;
    this.token = token;
    const protocols = ["rkcy.edge.v1.proto", ...(token === undefined ? [] : [`rkcy.bearer.${token}`])];
    this.#socket = new WebSocket(`${url.replace(/^http/, "ws")}/v1/ws`, protocols);
    this.#socket.binaryType = "arraybuffer";
    this.#socket.onmessage = (event) => this.#receive(event.data as ArrayBuffer);
    this.#opened = new Promise((resolve) => {
      this.#socket.onopen = () => resolve(true);
      const fail = (code: Code, what: string) => {
        resolve(false);
        this.close(localError(code, `the WebSocket to ${url} ${what}`));
      };
      this.#socket.onclose = ({ code }) => fail(code === closeUnauthorized ? Code.Unauthenticated : Code.Unavailable, `closed with code ${code}`);
      // With the package "ws", an error without a listener would end the process.
      this.#socket.onerror = () => fail(Code.Unavailable, "has failed");
    });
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
    this.#send({ requests: [{ requestId, method: `${method.parent.typeName}/${method.name}`, body: toBinary(method.input, input) }] });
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

  /**
   * Sends a call that lasts until the scope ends. Returns undefined if the call needs a request of its own, because the
   * WebSocket is not open yet, or the call is large or has other headers. A timeout of 0 means the edge's default.
   */
  call<I extends DescMessage, O extends DescMessage>(
    method: DescMethodUnary<I, O>,
    input: MessageShape<I>,
    header: Headers,
    timeoutMs: number,
    scope: Scope,
  ): Promise<UnaryResponse<I, O>> | undefined {
    this.#keepOpen();
    const isOpen = !this.#closed && this.#socket.readyState === WebSocket.OPEN;
    const envelope = isOpen ? toEnvelope(method, input, header, timeoutMs) : undefined;
    if (!envelope || this.#large.has(envelope.method)) {
      return undefined;
    }
    const requestId = String(++this.#nextId);
    const inbox: Inbox = { queue: [] };
    this.#inboxes.set(requestId, inbox);
    this.#send({ requests: [{ ...envelope, requestId }] });
    return scope
      .wait(new Promise<void>((resolve) => (inbox.wake = resolve)))
      .finally(() => this.#release(requestId, inbox))
      .then(() => {
        if (!inbox.response) {
          throw new CarrierBroken(inbox.end?.rawMessage);
        }
        const { outcome } = inbox.response;
        if (outcome.case === "body" && outcome.value.length > largeBytes) {
          this.#large.add(envelope.method);
        }
        return fromResponse(method, inbox.response);
      });
  }

  #keepOpen(): void {
    clearTimeout(this.#linger);
    if (!this.#closed) {
      this.#linger = setTimeout(() => {
        this.#linger = undefined;
        this.#closeIfUnused();
      }, lingerMs);
    }
  }

  #closeIfUnused(): void {
    if (this.#inboxes.size === 0 && this.#linger === undefined) {
      this.close(localError(Code.Canceled, "the WebSocket is no longer needed"));
    }
  }

  #release(requestId: string, inbox: Inbox): void {
    this.#inboxes.delete(requestId);
    this.#closeIfUnused();
    if (inbox.end === undefined) {
      this.#send({ cancels: [requestId] });
    }
  }

  /** Queues a request or a cancellation. Those that the current task makes share a frame. */
  #send(item: MessageInitShape<typeof ClientFrameSchema>): void {
    const bytes = toBinary(ClientFrameSchema, create(ClientFrameSchema, item));
    if (this.#unsent.length === maxItems || this.#unsentBytes + bytes.length > frameBytes) {
      this.#flush();
    }
    this.#unsentBytes += bytes.length;
    if (this.#unsent.push(bytes) === 1) {
      queueMicrotask(() => this.#flush());
    }
  }

  #flush(): void {
    const frame = new Uint8Array(this.#unsentBytes);
    let at = 0;
    for (const bytes of this.#unsent) {
      frame.set(bytes, at);
      at += bytes.length;
    }
    [this.#unsent, this.#unsentBytes] = [[], 0];
    if (at > 0 && this.#socket.readyState === WebSocket.OPEN) {
      this.#socket.send(frame);
    }
  }

  #receive(data: ArrayBuffer): void {
    this.heardAt = Date.now();
    let frame;
    try {
      frame = fromBinary(ServerFrameSchema, new Uint8Array(data));
    } catch (cause) {
      return this.close(localError(Code.Unavailable, `invalid frame from ${this.url}`, cause));
    }
    for (const { requestId, body } of frame.parts) {
      this.#deliver(requestId, (inbox) => {
        if (inbox.queue.push(body) >= maxQueued) {
          inbox.end = localError(Code.Unavailable, `the subscriber has ${maxQueued} unread events`);
          this.#send({ cancels: [requestId] });
        }
      });
    }
    for (const response of frame.responses) {
      this.#deliver(response.requestId, (inbox) => {
        inbox.response = response;
        inbox.end = response.outcome.case === "error" ? fromStatus(response.outcome.value, response.headers) : null;
      });
    }
  }

  #deliver(requestId: string, update: (inbox: Inbox) => void): void {
    const inbox = this.#inboxes.get(requestId);
    if (inbox && inbox.end === undefined) {
      update(inbox);
      inbox.wake?.();
    }
  }

  /** Closes the WebSocket, and fails its streams and calls. */
  close(error: EdgeError): void {
    if (this.#closed) {
      return;
    }
    this.#closed = true;
    clearTimeout(this.#linger);
    this.#socket.close();
    for (const inbox of this.#inboxes.values()) {
      if (inbox.end === undefined) {
        inbox.end = error;
        inbox.wake?.();
      }
    }
  }
}
