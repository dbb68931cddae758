"use client";

import { EdgeClient } from "./gen/rkcy/client/index";
import { useConnection, useLiveList } from "./gen/rkcy/client/react";
import { Seat_State, SeatSchema, TicketsService } from "./gen/tickets/v1/app_pb";

const edge = new EdgeClient({ urls: ["http://localhost:11370"] });

export default function Screen() {
  const { rows } = useLiveList(edge, SeatSchema, { filter: { state: Seat_State.FREE } });
  const { offline } = useConnection(edge);
  // @ts-expect-error The types must not have decayed to "any".
  useLiveList(edge, SeatSchema, { filter: { colour: "red" } });
  const reserve = () => edge.service(TicketsService).reserve({ showId: "hamlet", count: 1 });
  return <button disabled={offline} onClick={reserve}>{rows.length} seats</button>;
}
