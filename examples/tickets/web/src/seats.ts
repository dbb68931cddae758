import type { EdgeClient } from "@rocketcycle/client";
import { useLiveQuery } from "@rocketcycle/client/react";
import { TicketsService } from "./gen/tickets/v1/app_pb.js";

/** Returns the heading of the page, for a React component. */
export function useHeading(edge: EdgeClient, showId: string): string {
  const { state, value } = useLiveQuery(edge, TicketsService.method.availability, { showId });
  return state === "live" ? `${value.title}: ${value.freeSeats} seats left` : state;
}
