// A page that stays open while its edge is replaced. TestClient bundles it with a release's client and types.
import process from "node:process";
import { EdgeClient } from "@rocketcycle/client";
import { RpgService } from "./gen/rpg/v1/edge_pb.js";
import { CharacterSchema } from "./gen/rpg/v1/model_pb.js";

const url = process.argv[2];
const signIn = await fetch(`${url}/dev/token`, { method: "POST", body: JSON.stringify({ user: "ann" }) });
const { token } = await signIn.json();

const timeoutMs = 600_000;
const overSocket = new EdgeClient({ urls: [url], token: () => token, timeoutMs, webSocket: true });
const overHTTP = new EdgeClient({ urls: [url], token: () => token, timeoutMs, webSocket: false });
const clients = [overSocket, overHTTP];

const player = await overHTTP.service(RpgService).createPlayer({ player: { username: "ann" } });
const create = (client, fullname) => client.service(RpgService).createCharacter({ character: { playerId: player.id, fullname } });
await create(overSocket, "Brock");

const lists = clients.map((client) => client.liveList(CharacterSchema, { filter: { owner: "ann" } }));
const queries = clients.map((client) => client.liveQuery(RpgService.method.readPlayer, { id: player.id }));
const allShow = (count) => Promise.all([
  ...lists.map((list) => list.until((rows) => rows.length === count)),
  ...queries.map((query) => query.until(({ characters }) => characters.length === count)),
]);
await allShow(1);
console.log("the page is open");

// The test closes the input when the old edge is gone. These writes wait for the new one.
await process.stdin.toArray();
await Promise.all([create(overSocket, "Thora"), create(overHTTP, "Ulf")]);
await allShow(3);
for (const list of lists) {
  console.log("the page shows", list.snapshot().rows.map((row) => row.value.fullname).sort().join(" "));
}
for (const client of clients) {
  client.close();
}
