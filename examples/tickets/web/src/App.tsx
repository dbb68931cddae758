import type { EdgeClient, User } from "@rocketcycle/client";
import { useConnection, useLiveList, useLogin } from "@rocketcycle/client/react";
import { useState } from "react";
import { accounts } from "./client";
import { ShowSchema } from "./gen/tickets/v1/app_pb";
import { Login, LogOut } from "./Login";
import { SampleShow } from "./SampleShow";
import { SeatMap } from "./SeatMap";

export function App() {
  const { user, edge } = useLogin(accounts);
  return (
    <>
      <header>
        <h1>Box office</h1>
        {user && <LogOut user={user} />}
      </header>
      <Login>{user && <Shows key={user.id} edge={edge} user={user} />}</Login>
    </>
  );
}

function Shows({ edge, user }: { edge: EdgeClient; user: User }) {
  const shows = useLiveList(edge, ShowSchema, { limit: 20 });
  const { offline } = useConnection(edge);
  const [chosen, choose] = useState<string>();
  const showId = chosen ?? shows.rows[0]?.key;
  return (
    <main>
      <output id="offline">{offline && "You are offline. The seats may have changed."}</output>
      <nav id="shows">
        {shows.rows.map(({ key, value: show }) => (
          <button key={key} aria-pressed={key === showId} onClick={() => choose(key)}>{show.title}</button>
        ))}
        <SampleShow shows={shows} onAdded={choose} />
      </nav>
      {showId && <SeatMap key={showId} edge={edge} user={user} showId={showId} />}
    </main>
  );
}
