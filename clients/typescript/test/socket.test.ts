import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { anyPack } from "@bufbuild/protobuf/wkt";
import { ErrorInfoSchema } from "../src/gen/google/rpc/error_details_pb.js";
import { ClientFrameSchema, type Envelope, ServerFrameSchema } from "../src/gen/rkcy/edge/v1/envelope_pb.js";
import { InstanceEventSchema, SubscribeRequestSchema } from "../src/gen/rkcy/edge/v1/push_pb.js";
import { Code, type Config, UnknownOutcomeError } from "../src/index.js";
import { change, failure, follow, lastChange, Queue, setup } from "./fake.js";
import { AccountSchema, Bank } from "./gen/test_pb.js";

let sockets = new Queue<FakeSocket>();

/** FakeSocket replaces the WebSocket class, which Node.js 20 lacks. */
class FakeSocket {
  static readonly OPEN = 1;
  readyState = 0;
  onopen = () => {};
  onmessage = (_: { data: Uint8Array }) => {};
  onclose = (_: { code: number }) => {};
  readonly frames = new Queue<Envelope | string>(); // requests, and the IDs of canceled ones
  sent = 0;

  constructor(
    readonly url: string,
    readonly protocols: string[],
  ) {
    sockets.push(this);
  }

  send(data: Uint8Array): void {
    const { requests, cancels } = fromBinary(ClientFrameSchema, data);
    [...requests, ...cancels].forEach((item) => this.frames.push(item));
    this.sent++;
  }

  close(code = 1000): void {
    if (this.readyState !== 3) {
      this.readyState = 3;
      queueMicrotask(() => this.onclose({ code }));
    }
  }

  open(): void {
    if (this.readyState === 0) {
      this.readyState = FakeSocket.OPEN;
      this.onopen();
    }
  }

  /** Completes the handshake if necessary, and returns the next request. */
  async request(): Promise<Envelope> {
    this.open();
    const item = await this.frames.next();
    assert.ok(typeof item !== "string");
    return item;
  }

  respond({ requestId }: Envelope, body: Uint8Array, headers: Record<string, string> = {}): void {
    this.onmessage({ data: toBinary(ServerFrameSchema, create(ServerFrameSchema, { responses: [{ requestId, headers, outcome: { case: "body", value: body } }] })) });
  }

  event({ requestId }: Envelope, event: typeof lastChange): void {
    const body = toBinary(InstanceEventSchema, create(InstanceEventSchema, event));
    this.onmessage({ data: toBinary(ServerFrameSchema, create(ServerFrameSchema, { parts: [{ requestId, body }] })) });
  }

  fail({ requestId }: Envelope, code: Code, reason: string): void {
    const details = [anyPack(ErrorInfoSchema, create(ErrorInfoSchema, { reason }))];
    const value = { requestId, outcome: { case: "error" as const, value: { code, details } } };
    this.onmessage({ data: toBinary(ServerFrameSchema, create(ServerFrameSchema, { responses: [value] })) });
  }
}
Object.assign(globalThis, { WebSocket: FakeSocket });

function start(t: TestContext, config: Partial<Config> = {}) {
  sockets = new Queue();
  return setup(t, { webSocket: true, ...config });
}

test("streams share a WebSocket, which closes after the last one", async (t) => {
  const { client } = await start(t, { token: "secret" });
  const controller = new AbortController();
  const results = [failure(follow(client, { signal: controller.signal })), failure(follow(client))] as const;
  const socket = await sockets.next();
  assert.deepEqual(socket.protocols, ["rkcy.edge.v1.proto", "rkcy.bearer.secret"]);
  assert.equal(socket.url, `${client.url.replace("http", "ws")}/v1/ws`);
  const [first, second] = [await socket.request(), await socket.request()];
  assert.equal(first.method, "rkcy.edge.v1.PushService/Subscribe");
  controller.abort();
  const cancel = await socket.frames.next();
  assert.deepEqual([cancel, (await results[0]).code], [first.requestId, Code.Canceled]);
  assert.equal(socket.readyState, FakeSocket.OPEN);
  socket.fail(second, Code.PermissionDenied, "ROLE");
  assert.equal((await results[1]).reason, "ROLE");
  assert.deepEqual([socket.readyState, sockets.values.length], [3, 0]);
});

test("a stream resumes after its WebSocket breaks or its token expires", async (t) => {
  let issued = 0;
  const { client } = await start(t, { token: () => `t${++issued}` });
  const result = follow(client);
  const urls = [];
  for (const [position, token, closeCode] of [[1, "t1", 1006], [2, "t1", 3000], [3, "t2", undefined]] as const) {
    const socket = await sockets.next();
    const request = await socket.request();
    urls.push(socket.url);
    assert.deepEqual([socket.protocols[1], fromBinary(SubscribeRequestSchema, request.body).key], [`rkcy.bearer.${token}`, "a"]);
    socket.event(request, closeCode ? change(position) : lastChange);
    socket.close(closeCode);
  }
  await result;
  assert.deepEqual([urls[0] === urls[1], urls[1] === urls[2]], [false, true]);
});

test("a failed handshake falls back to a request, which reveals the cause", async (t) => {
  const { client, calls } = await start(t);
  const result = failure(follow(client));
  (await sockets.next()).close(1006);
  (await calls.next()).fail({ code: Code.Unauthenticated });
  assert.equal((await result).code, Code.Unauthenticated);
});

test("unread events are bounded, and the stream then resumes", async (t) => {
  const { client } = await start(t);
  const result = follow(client);
  let socket = await sockets.next();
  let request = await socket.request();
  for (let position = 1; position <= 5000; position++) {
    socket.event(request, change(position));
  }
  socket = await sockets.next();
  request = await socket.request();
  assert.equal(fromBinary(SubscribeRequestSchema, request.body).key, "a");
  socket.event(request, lastChange);
  await result;
});

test("a silent WebSocket is closed, and its stream resumes on another", async (t) => {
  const { client } = await start(t, { idleMs: 500 });
  void failure(follow(client));
  const silent = await sockets.next();
  silent.open();
  assert.notEqual(await sockets.next(), silent);
  assert.equal(silent.readyState, 3);
});

/** Returns a client whose first call, a plain request, has opened a WebSocket. */
async function sharing(t: TestContext, config: Partial<Config> = {}) {
  const { client, calls } = await start(t, config);
  const bank = client.service(Bank);
  const first = bank.deposit({});
  (await calls.next()).send(AccountSchema, {});
  await first;
  const socket = await sockets.next();
  socket.open();
  return { client, calls, bank, socket };
}

test("concurrent calls share a frame, and end by themselves", async (t) => {
  const { client, bank, socket } = await sharing(t, { ordered: false });
  const controller = new AbortController();
  const paid = bank.deposit({ id: "a" }, { headers: { "if-match": '"3"' } });
  const [rejected, canceled] = [failure(bank.deposit({ id: "b" })), failure(bank.deposit({ id: "c" }, { signal: controller.signal }))];
  const [a, b, c] = [await socket.request(), await socket.request(), await socket.request()];
  assert.deepEqual([socket.sent, a.method, a.headers, fromBinary(AccountSchema, b.body).id], [1, "/bank.v1.Bank/Deposit", { "if-match": '"3"' }, "b"]);
  assert.equal(new Set([a, b, c].map((request) => request.idempotencyKey)).size, 3);
  controller.abort();
  assert.ok((await canceled) instanceof UnknownOutcomeError);
  assert.equal(await socket.frames.next(), c.requestId);
  socket.fail(b, Code.FailedPrecondition, "NO_FUNDS");
  assert.deepEqual([(await rejected).reason, (await rejected) instanceof UnknownOutcomeError], ["NO_FUNDS", false]);
  socket.respond(a, toBinary(AccountSchema, create(AccountSchema, { balance: 7n })), { "rkcy-txn-id": "t1" });
  assert.deepEqual([(await paid).balance, client.session.ids()], [7n, ["t1"]]);
  client.close();
  assert.equal(socket.readyState, 3);
});

test("a call on a WebSocket that closes is in doubt, and is retried as a request with its key", async (t) => {
  const { calls, bank, socket } = await sharing(t);
  const result = failure(bank.deposit({}));
  const { idempotencyKey } = await socket.request();
  socket.close(3000); // the code concerns the socket, and does not reject the call
  const retry = await calls.next();
  assert.equal(retry.key, idempotencyKey);
  retry.fail({ code: Code.PermissionDenied });
  assert.ok((await result) instanceof UnknownOutcomeError);
});

test("large calls and calls with other headers are requests of their own", async (t) => {
  const { calls, bank, socket } = await sharing(t);
  for (const call of [() => bank.deposit({ id: "x".repeat(20_000) }), () => bank.deposit({}, { headers: { "x-own": "1" } })]) {
    const result = call();
    (await calls.next()).send(AccountSchema, {});
    await result;
  }
  assert.equal(socket.sent, 0);
});
