// A tour of the TypeScript client for Node.js. It needs an edge in development mode:
//
//   tools/typescript.sh tour http://127.0.0.1:11370
import { Code, EdgeClient, EdgeError, TransactionStatus_State, UnknownOutcomeError } from "@rocketcycle/client";
import { RpgService } from "./gen/rpg/v1/edge_pb.js";
import { CharacterSchema } from "./gen/rpg/v1/model_pb.js";

declare const process: { argv: string[] };
const urls = process.argv.slice(2);
const user = `tourist-${crypto.randomUUID()}`;

async function signIn(user: string): Promise<string> {
  const response = await fetch(`${urls.at(-1)}/dev/token`, { method: "POST", body: JSON.stringify({ user }) });
  return ((await response.json()) as { token: string }).token;
}

// The first token is invalid, as if it had expired, so the client asks for another.
const token = ({ refresh }: { refresh: boolean }) => (refresh ? signIn(user) : "expired");

const edge = new EdgeClient({ urls, token, timeoutMs: 120_000 });
const rpg = edge.service(RpgService);

const player = await rpg.createPlayer({ player: { username: user } });
const { id } = await rpg.createCharacter({ character: { playerId: player.id, fullname: "Brock" } });

const [brock, nobody] = await edge.read(CharacterSchema, [id, "nobody"]);
const page = await edge.list(CharacterSchema, { filter: { owner: user }, pageSize: 20 });
console.log("read:", brock?.value.fullname, nobody, "listed:", page.rows.length);

try {
  await rpg.fundCharacter({ id, currency: { gold: 1000n } });
} catch (error) {
  if (error instanceof UnknownOutcomeError) {
    console.log("send it again with the key", error.idempotencyKey);
  } else if (error instanceof EdgeError && error.code === Code.PermissionDenied) {
    console.log("funding is for staff");
  } else {
    throw error;
  }
}

const mine = edge.liveList(CharacterSchema, { filter: { owner: user } });
mine.subscribe(({ state, rows }) => {
  console.log(state, rows.map((row) => row.value.fullname).sort());
});
await mine.until();

const options = { headers: { "Idempotency-Key": await edge.newIdempotencyKey() } };
const request = { character: { playerId: player.id, fullname: "Thora" } };
const first = await rpg.createCharacter(request, options);
const again = await rpg.createCharacter(request, options);
console.log("created once:", first.id === again.id);

await mine.until((rows) => rows.length === 2);
mine.close();

const view = edge.liveQuery(RpgService.method.readPlayer, { id: player.id });
view.subscribe(({ state, value, error }) => {
  console.log("query:", state, value?.characters.length ?? error?.reason);
});
await view.until();

let txnId = "";
for await (const row of edge.subscribe(CharacterSchema, id)) {
  console.log("subscribed:", row?.value.fullname);
  if (!row) {
    break;
  }
  if (txnId === "") {
    await rpg.deleteCharacter({ id }, {
      headers: { Prefer: "respond-async" },
      onHeader: (header) => (txnId = header.get("Rkcy-Txn-Id") ?? ""),
    });
  }
}

const outcome = await edge.outcome(txnId);
console.log("outcome:", outcome.state === TransactionStatus_State.COMMITTED ? "COMMITTED" : "not committed");
await view.until(({ characters }) => characters.length === 1);

// The function fails while the player does not exist, but the live query goes on.
await rpg.deleteCharacter({ id: first.id });
await rpg.deletePlayer({ id: player.id });
await new Promise((resolve) => view.subscribe(({ state }) => state === "rejected" && resolve(state)));
await rpg.createPlayer({ player: { id: player.id, username: user } });
await view.until();
edge.close();
