// The page of TestBrowserEditsOffline. It records each party that reaches the DOM, however briefly.
import { EdgeClient } from "@rocketcycle/client";
import { StrictMode } from "react";
import { createRoot } from "react-dom/client";
import { Party } from "../../../examples/recipes/web/party.js";
import { developmentToken } from "../../../examples/rpg/web/src/connect.js";
import { RpgService } from "../../../examples/rpg/web/src/gen/rpg/v1/edge_pb.js";

const edge = new EdgeClient({ urls: [location.origin], token: () => developmentToken("ann"), timeoutMs: 120_000 });
await edge.service(RpgService).createPlayer({ player: { id: "p1", username: "ann0001" } });
await edge.service(RpgService).createCharacter({ character: { playerId: "p1", fullname: "Brock" } });

const record = { shown: [] as string[], synced: 0 };
Object.assign(window, { record });
const sync = edge.sync.bind(edge);
edge.sync = () => sync().then(() => void record.synced++);

const main = document.querySelector("main")!;
new MutationObserver(() => {
  const names = [...main.querySelectorAll(".member")].map((member) => member.textContent).join(", ");
  if (names !== (record.shown.at(-1) ?? "")) {
    record.shown.push(names);
  }
}).observe(main, { subtree: true, childList: true, characterData: true });
createRoot(main).render(<StrictMode><Party edge={edge} owner="ann" playerId="p1" /></StrictMode>);
