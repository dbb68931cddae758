// The page of TestBrowsersSignInBehindProxy. It shows the user's characters three times: as a live list over a
// WebSocket, as one over a streamed HTTP response, as a page with TLS would, and as a live query over a WebSocket.
import { EdgeClient } from "@rocketcycle/client";
import { useLiveList, useLiveQuery } from "@rocketcycle/client/react";
import { UserManager } from "oidc-client-ts";
import { StrictMode, useEffect, useLayoutEffect } from "react";
import { createRoot } from "react-dom/client";
import { RpgService } from "../../rpg/web/src/gen/rpg/v1/edge_pb.js";
import { CharacterSchema } from "../../rpg/web/src/gen/rpg/v1/model_pb.js";

const users = new UserManager({
  authority: `${location.origin}/id`,
  client_id: "page",
  redirect_uri: `${location.origin}/app/`,
  scope: "openid offline_access play",
  prompt: "consent",
  automaticSilentRenew: false,
});

/** For each list: how often its effects have mounted, the key of its latest token, and everything it has shown. */
const seen = Object.fromEntries(["socket", "http", "query"].map((id) => [id, { mounts: 0, kid: "", shown: [] }]));
window.seen = seen;

function connect(id) {
  async function token({ refresh }) {
    const { access_token } = await (refresh ? users.signinSilent() : users.getUser());
    seen[id].kid = JSON.parse(atob(access_token.split(".")[0].replaceAll("-", "+").replaceAll("_", "/"))).kid;
    return access_token;
  }
  return new EdgeClient({ urls: [location.origin], token, webSocket: id !== "http" });
}

function Characters({ id, edge, owner }) {
  const list = useLiveList(edge, CharacterSchema, id === "query" ? undefined : { filter: { owner } });
  const query = useLiveQuery(edge, RpgService.method.readPlayer, id === "query" ? { id: "p1" } : undefined);
  const { state, error } = id === "query" ? query : list;
  const characters = query.value?.characters ?? list.rows.map((row) => row.value);
  const names = characters.map(({ fullname }) => fullname).sort().join(" ");
  useEffect(() => void seen[id].mounts++, [id]);
  useLayoutEffect(() => void seen[id].shown.push({ state, names }), [id, state, names]);
  return <p id={id}>{`${state}: ${names}. ${error?.message ?? ""}`}</p>;
}

/** asUser calls the game with a new token. */
async function asUser(call) {
  const token = async () => (await users.signinSilent()).access_token;
  const edge = new EdgeClient({ urls: [location.origin], token, timeoutMs: 120_000 });
  try {
    await call(edge.service(RpgService));
  } finally {
    edge.close();
  }
}

if (new URLSearchParams(location.search).has("code")) {
  const { profile } = await users.signinRedirectCallback();
  await asUser((rpg) => rpg.createPlayer({ player: { id: "p1", username: "alice01" } }));
  const recruit = (fullname) => asUser((rpg) => rpg.createCharacter({ character: { id: fullname, playerId: "p1", fullname } }));
  const root = createRoot(document.querySelector("main"));
  root.render(
    <StrictMode>
      {Object.keys(seen).map((id) => (
        <Characters key={id} id={id} edge={connect(id)} owner={`${profile.iss}|${profile.sub}`} />
      ))}
      <input id="fullname" />
      <button id="recruit" onClick={() => recruit(document.querySelector("#fullname").value)}>Recruit</button>
      <button id="leave" onClick={() => root.unmount()}>Leave</button>
    </StrictMode>,
  );
} else {
  await users.signinRedirect();
}
