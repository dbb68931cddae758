import assert from "node:assert/strict";
import { test } from "node:test";
import { Code, CommittedError, NotSentError, UnknownOutcomeError } from "../src/index.js";
import { type Call, failure, setup } from "./fake.js";

/** Responds with an error in the format of edge.WriteError. */
function refuse({ response }: Call, status: number, code: Code, metadata = {}): void {
  const details = [{ "@type": "type.googleapis.com/google.rpc.ErrorInfo", reason: Code[code], metadata }];
  response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify({ code, message: "no", details }));
}

test("fetch sends the token, renews it once, and remembers the transaction", async (t) => {
  const { client, calls } = await setup(t, { token: ({ refresh }) => (refresh ? "new" : "old") });
  const response = client.fetch("/files/1?size=5", { method: "POST", body: new Blob(["hello"]) });
  const first = await calls.next();
  assert.equal(first.headers.authorization, "Bearer old");
  refuse(first, 401, Code.Unauthenticated);
  const second = await calls.next();
  assert.deepEqual([second.headers.authorization, second.headers["content-length"]], ["Bearer new", "5"]);
  assert.equal(second.response.req.url, "/files/1?size=5");
  second.response.writeHead(200, { "rkcy-txn-id": "t1" }).end("stored");
  assert.equal(await (await response).text(), "stored");
  assert.deepEqual(client.session.ids(), ["t1"]);

  const refused = failure(client.fetch("/files/1"));
  refuse(await calls.next(), 401, Code.Unauthenticated);
  refuse(await calls.next(), 401, Code.Unauthenticated);
  assert.equal((await refused).code, Code.Unauthenticated);
});

test("fetch takes only a path", async (t) => {
  const { client } = await setup(t, { token: "secret" });
  for (const path of [`${client.url}/a`, "//a", "/\\a", "a", ""]) {
    assert.equal((await failure(client.fetch(path))).code, Code.InvalidArgument, path);
  }
});

test("fetch throws for an error in any format", async (t) => {
  const { client, calls } = await setup(t);
  const own = failure(client.fetch("/a", { method: "PUT" }));
  (await calls.next()).response.writeHead(404, { "content-type": "text/plain" }).end("no such file\n");
  assert.deepEqual([(await own).code, (await own).rawMessage], [Code.NotFound, "no such file"]);

  const kept = failure(client.fetch("/a", { method: "PUT" }));
  refuse(await calls.next(), 409, Code.Aborted, { outcome: "kept" });
  assert.ok((await kept) instanceof CommittedError);
});

test("fetch repeats a read whose response is lost, but not a write", async (t) => {
  const { client, calls } = await setup(t);
  const read = client.fetch("/report.csv");
  (await calls.next()).drop();
  (await calls.next()).response.end("a,b");
  assert.equal(await (await read).text(), "a,b");

  for (const lose of [(call: Call) => call.drop(), (call: Call) => call.page(502)]) {
    const write = failure(client.fetch("/a", { method: "post" }));
    lose(await calls.next());
    assert.ok((await write) instanceof UnknownOutcomeError);
  }
});

test("closing the client ends a download, and later writes are not sent", async (t) => {
  const { client, calls } = await setup(t);
  const started = client.fetch("/report.csv");
  (await calls.next()).response.write("a,b");
  const body = (await started).text();
  client.close();
  await assert.rejects(body);
  assert.ok((await failure(client.fetch("/a", { method: "POST" }))) instanceof NotSentError);
});
