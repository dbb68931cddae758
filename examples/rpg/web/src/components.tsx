// Examples of the React hooks. The game's page does not use React.
import type { EdgeClient } from "@rocketcycle/client";
import { useInstance, useLiveList } from "@rocketcycle/client/react";
import { CharacterSchema } from "./gen/rpg/v1/model_pb.js";

export function Characters({ edge, user }: { edge: EdgeClient; user: string }) {
  const { state, rows } = useLiveList(edge, CharacterSchema, { filter: { owner: user } });
  return <ul className={state}>{rows.map(({ key, value }) => <li key={key}>{value.fullname}</li>)}</ul>;
}

export function Gold({ edge, id }: { edge: EdgeClient; id: string }) {
  const { state, row } = useInstance(edge, CharacterSchema, id);
  return <p>{state === "loading" ? "Loading" : String(row?.value.currency?.gold ?? 0n)}</p>;
}
