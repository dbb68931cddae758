import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { anyPack } from "@bufbuild/protobuf/wkt";
import { ErrorInfoSchema } from "../src/gen/google/rpc/error_details_pb.js";
import { type ClientFrame, ClientFrameSchema, type Envelope, ServerFrameSchema } from "../src/gen/rkcy/edge/v1/envelope_pb.js";
import { InstanceEventSchema, PushService, SubscribeRequestSchema } from "../src/gen/rkcy/edge/v1/push_pb.js";
import { Code, type Config } from "../src/index.js";
import { Scope } from "../src/scope.js";
import { Socket } from "../src/socket.js";
import { change, failure, follow, lastChange, Queue, setup } from "./fake.js";

let sockets = new Queue<FakeSocket>();

/** FakeSocket replaces the WebSocket class, which Node.js 20 lacks. */
class FakeSocket {
  static readonly OPEN = 1;
  readyState = 0;
  onopen = () => {};
  onmessage = (_: { data: Uint8Array }) => {};
  onclose = (_: { code: number }) => {};
  readonly frames = new Queue<ClientFrame["kind"]>();

  constructor(
    readonly url: string,
    readonly protocols: string[],
  ) {
    sockets.push(this);
  }

  send(data: Uint8Array): void {
    this.frames.push(fromBinary(ClientFrameSchema, data).kind);
  }

  close(code = 1000): void {
    if (this.readyState !== 3) {
      this.readyState = 3;
      queueMicrotask(() => this.onclose({ code }));
    }
  }

  /** Completes the handshake if necessary, and returns the next request. */
  async request(): Promise<Envelope> {
    if (this.readyState === 0) {
      this.readyState = FakeSocket.OPEN;
      this.onopen();
    }
    const frame = await this.frames.next();
    assert.ok(frame.case === "request");
    return frame.value;
  }

  event({ requestId }: Envelope, event: typeof lastChange): void {
    const body = toBinary(InstanceEventSchema, create(InstanceEventSchema, event));
    this.onmessage({ data: toBinary(ServerFrameSchema, create(ServerFrameSchema, { kind: { case: "part", value: { requestId, body } } })) });
  }

  fail({ requestId }: Envelope, code: Code, reason: string): void {
    const details = [anyPack(ErrorInfoSchema, create(ErrorInfoSchema, { reason }))];
    const value = { requestId, outcome: { case: "error" as const, value: { code, details } } };
    this.onmessage({ data: toBinary(ServerFrameSchema, create(ServerFrameSchema, { kind: { case: "response", value } })) });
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
  assert.deepEqual([cancel.case, cancel.value?.requestId, (await results[0]).code], ["cancel", first.requestId, Code.Canceled]);
  assert.equal(socket.readyState, FakeSocket.OPEN);
  socket.fail(second, Code.PermissionDenied, "OWNER_CHANGED");
  assert.equal((await results[1]).reason, "OWNER_CHANGED");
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
    assert.deepEqual([socket.protocols[1], fromBinary(SubscribeRequestSchema, request.body).after], [`rkcy.bearer.${token}`, position > 1 ? String(position - 1) : ""]);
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

test("unread events are bounded, and none is lost", async (t) => {
  const { client } = await start(t);
  const result = follow(client);
  let socket = await sockets.next();
  let request = await socket.request();
  for (let position = 1; position <= 5000; position++) {
    socket.event(request, change(position));
  }
  socket = await sockets.next();
  request = await socket.request();
  assert.equal(fromBinary(SubscribeRequestSchema, request.body).after, "4096");
  socket.event(request, lastChange);
  await result;
});

test("a silent WebSocket fails its streams", async () => {
  sockets = new Queue();
  const scope = new Scope(undefined);
  const opening = new Socket("http://a", undefined, 10).open(PushService.method.subscribe, create(SubscribeRequestSchema), scope);
  await (await sockets.next()).request();
  const events = (await opening) ?? assert.fail("not opened");
  assert.equal((await failure(events[Symbol.asyncIterator]().next())).code, Code.Unavailable);
  scope.end();
});
