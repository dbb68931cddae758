import assert from "node:assert/strict";
import { test } from "node:test";
import { WebSocket } from "ws";
import { Code, EdgeClient } from "../src/index.js";
import { failure, follow, Queue } from "./fake.js";

Object.assign(globalThis, { WebSocket });

// Port 1 is privileged, so no other test can be listening on it.
const urls = ["http://127.0.0.1:1"];

test("with the package ws, a closed port causes a retry", async (t) => {
  const retries = new Queue<Code>();
  const client = new EdgeClient({ urls, webSocket: true, backoffMs: 1, onRetry: (error) => retries.push(error.code) });
  t.after(() => client.close());
  void failure(follow(client));
  assert.equal(await retries.next(), Code.Unavailable);
});
