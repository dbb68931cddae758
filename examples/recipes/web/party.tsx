// The guide's example of optimistic updates, which TestBrowserEditsOffline runs.
import type { EdgeClient } from "@rocketcycle/client";
import { useConnection, useLiveList } from "@rocketcycle/client/react";
import { startTransition, useOptimistic, useState } from "react";
import { RpgService } from "../../rpg/web/src/gen/rpg/v1/edge_pb.js";
import { CharacterSchema } from "../../rpg/web/src/gen/rpg/v1/model_pb.js";

interface Member {
  id: string;
  fullname: string;
}

export function Party({ edge, owner, playerId }: { edge: EdgeClient; owner: string; playerId: string }) {
  const rpg = edge.service(RpgService);
  const [problem, setProblem] = useState("");
  const { offline, waitingWrites } = useConnection(edge);
  const { rows } = useLiveList(edge, CharacterSchema, { filter: { owner } });
  const [members, show] = useOptimistic<Member[], Member>(
    rows.map((row) => row.value),
    (members, edited) => [...members.filter(({ id }) => id !== edited.id), edited],
  );
  function edit(member: Member, write: () => Promise<unknown>) {
    startTransition(async () => {
      show(member); // until this function returns
      await write().then(() => edge.sync()).catch((error) => setProblem(String(error)));
    });
  }
  function recruit(fullname: string) {
    const character = { id: crypto.randomUUID(), playerId, fullname };
    edit(character, () => rpg.createCharacter({ character }));
  }
  function knight({ id, fullname }: Member) {
    const character = { id, fullname: `${fullname} the Bold` };
    edit(character, () => rpg.updateCharacter({ character, updateMask: { paths: ["fullname"] } }));
  }

  return (
    <>
      <p id="status">{`${offline ? "Offline" : "Online"}, ${waitingWrites} waiting. ${problem}`}</p>
      {members.toSorted((a, b) => a.fullname.localeCompare(b.fullname)).map((member) => (
        <button key={member.id} className="member" onClick={() => knight(member)}>{member.fullname}</button>
      ))}
      <input id="fullname" />
      <button id="recruit" onClick={() => recruit(document.querySelector("input")!.value)}>Recruit</button>
    </>
  );
}
