import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type IncomingHttpHeaders, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { buffer } from "node:stream/consumers";
import type { TestContext } from "node:test";
import { create, type DescMessage, fromBinary, type MessageInitShape, type MessageShape, toBinary } from "@bufbuild/protobuf";
import { anyPack, durationFromMs } from "@bufbuild/protobuf/wkt";
import { Code, ConnectError } from "@connectrpc/connect";
import { encodeEnvelope } from "@connectrpc/connect/protocol";
import { codeToHttpStatus, endStreamFlag, errorToJson } from "@connectrpc/connect/protocol-connect";
import { ErrorInfoSchema, RetryInfoSchema } from "../src/gen/google/rpc/error_details_pb.js";
import { GetTimeResponseSchema } from "../src/gen/rkcy/edge/v1/clock_pb.js";
import { InstanceEvent_Kind } from "../src/gen/rkcy/edge/v1/push_pb.js";
import { type Config, EdgeClient, EdgeError, type FollowOptions } from "../src/index.js";
import { AccountSchema } from "./gen/test_pb.js";

/** Failure describes an error as an edge sends it. */
export interface Failure {
  code: Code;
  reason?: string;
  info?: Record<string, string>;
  retryMs?: number;
}

/** Call is a request that a fake edge has received over the Connect protocol. The test responds to it. */
export class Call {
  constructor(
    /** The index of the edge. */
    readonly edge: number,
    readonly headers: IncomingHttpHeaders,
    private readonly body: Uint8Array,
    readonly response: ServerResponse,
  ) {}

  private get streaming(): boolean {
    return this.headers["content-type"] === "application/connect+proto";
  }

  get key(): string | undefined {
    return this.headers["idempotency-key"] as string | undefined;
  }

  input<Desc extends DescMessage>(schema: Desc): MessageShape<Desc> {
    return fromBinary(schema, this.body.subarray(this.streaming ? 5 : 0));
  }

  /** Starts the response to a streaming call. */
  open(): void {
    if (!this.response.headersSent) {
      this.response.writeHead(200, { "content-type": "application/connect+proto" }).flushHeaders();
    }
  }

  /** Sends the response, or events of a stream. */
  send<Desc extends DescMessage>(schema: Desc, ...messages: MessageInitShape<Desc>[]): void {
    for (const message of messages) {
      const bytes = toBinary(schema, create(schema, message));
      if (this.streaming) {
        this.open();
        this.response.write(encodeEnvelope(0, bytes));
      } else {
        this.response.writeHead(200, { "content-type": "application/proto" }).end(bytes);
      }
    }
  }

  fail({ code, reason, info, retryMs }: Failure): void {
    const details = [
      { desc: ErrorInfoSchema, value: { reason: reason ?? Code[code], metadata: info } },
      ...(retryMs === undefined ? [] : [{ desc: RetryInfoSchema, value: { retryDelay: durationFromMs(retryMs) } }]),
    ];
    const error = errorToJson(new ConnectError("rejected", code, undefined, details), undefined);
    if (this.streaming) {
      this.open();
      this.response.end(encodeEnvelope(endStreamFlag, Buffer.from(JSON.stringify({ error }))));
    } else {
      this.response.writeHead(codeToHttpStatus(code), { "content-type": "application/json" }).end(JSON.stringify(error));
    }
  }

  /** Responds as a proxy in front of the edge would, with a page of its own. */
  page(status: number): void {
    this.response.writeHead(status, { "content-type": "text/html" }).end(`<h1>${status}</h1>`);
  }

  /** Breaks the connection, as the death of the edge would. */
  drop(): void {
    this.response.destroy();
  }
}

/** Queue passes values from callbacks to a test. */
export class Queue<T> {
  readonly values: T[] = [];
  #wake = () => {};

  push(value: T): void {
    this.values.push(value);
    this.#wake();
  }

  async next(): Promise<T> {
    while (this.values.length === 0) {
      await new Promise<void>((resolve) => (this.#wake = resolve));
    }
    return this.values.shift() as T;
  }
}

/** edgeTime is the clock of the fake edges. Unlike Date.now, no test changes it. */
export const edgeTime = () => Math.round(performance.timeOrigin + performance.now());

/**
 * Starts two fake edges and a client for them. The test fails if it leaves a request unexamined. Unless `queues` is set,
 * the edges are of a release without QueueService.
 */
export async function setup(
  t: TestContext,
  config: Partial<Config> = {},
  queues = false,
): Promise<{ client: EdgeClient; calls: Queue<Call> }> {
  const calls = new Queue<Call>();
  const servers = [0, 1].map((edge) =>
    createServer((request, response) => {
      response.setHeader("connection", "close"); // a slow test must not race with the expiry of an idle connection
      buffer(request).then((body) => {
        const call = new Call(edge, request.headers, body, response);
        if (request.url?.endsWith("ClockService/GetTime")) {
          call.send(GetTimeResponseSchema, { unixMs: BigInt(edgeTime()) });
        } else if (request.url?.endsWith("QueueService/Run") && !queues) {
          call.fail({ code: Code.Unimplemented });
        } else {
          calls.push(call);
        }
      }, () => {});
    }).listen(0, "127.0.0.1"),
  );
  await Promise.all(servers.map((server) => once(server, "listening")));
  const urls = servers.map((server) => `http://127.0.0.1:${(server.address() as AddressInfo).port}`);
  const client = new EdgeClient({ urls, backoffMs: 1, timeoutMs: 600_000, idleMs: 600_000, maxBackoffMs: 600_000, ...config });
  t.after(() => {
    client.close();
    servers.forEach((server) => server.close().closeAllConnections());
    assert.equal(calls.values.length, 0, "unexpected requests");
  });
  return { client, calls };
}

/** Returns the error with which a promise is rejected. */
export function failure(promise: Promise<unknown>): Promise<EdgeError> {
  return promise.then(
    () => assert.fail("the call succeeded"),
    (error) => (error instanceof EdgeError ? error : assert.fail(error)),
  );
}

export function account(balance: number) {
  return anyPack(AccountSchema, create(AccountSchema, { balance: BigInt(balance) }));
}

/** Returns an unsigned token with the given claims. */
export function jwt(claims: object): string {
  return `e30.${Buffer.from(JSON.stringify(claims)).toString("base64url")}.`;
}

/** Subscribes to an account, and resolves once it has seen `lastChange`. */
export async function follow(client: EdgeClient, options?: FollowOptions): Promise<void> {
  for await (const row of client.subscribe(AccountSchema, "a", options)) {
    if (row?.version === lastChange.version) {
      return;
    }
  }
}

/** Returns the event for a change to an account. */
export function change(version: number) {
  return { kind: InstanceEvent_Kind.CHANGED, version: BigInt(version), instance: account(0) };
}

/** lastChange is the event that ends `follow`. */
export const lastChange = change(1_000_000);
