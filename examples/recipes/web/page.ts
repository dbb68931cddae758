// The TypeScript examples of the first guides. tools/typescript.sh has them type-checked with the client's tests.
import { CommittedError, EdgeClient, UnknownOutcomeError } from "@rocketcycle/client";
import { Seat_State, SeatSchema, TicketsService } from "./gen/tickets/v1/app_pb.js";

const heading = document.querySelector("h1")!;
const message = document.querySelector("#message")!;

export async function connectInDevelopment(): Promise<EdgeClient> {
  const response = await fetch("/dev/token", { method: "POST", body: JSON.stringify({ user: "ann" }) });
  const { token } = (await response.json()) as { token: string };
  const edge = new EdgeClient({ urls: [location.origin], token });
  return edge;
}

export async function reserve(edge: EdgeClient): Promise<void> {
  try {
    const { seatIds } = await edge.service(TicketsService).reserve({ showId: "hamlet", count: 2 });
    message.textContent = `Reserved ${seatIds.join(", ")}.`;
  } catch (error) {
    const failed = !(error instanceof UnknownOutcomeError || error instanceof CommittedError);
    message.textContent = failed ? (error as Error).message : "Please check your seats.";
  }
}

export function follow(edge: EdgeClient): void {
  const seats = edge.liveList(SeatSchema, {
    filter: { showId: "hamlet", state: Seat_State.FREE, "price <": 100 },
    orderBy: "price",
    limit: 10,
  });
  seats.subscribe(({ rows }) => {
    message.textContent = rows.map((row) => row.value.id).join(", ");
  });

  const offer = edge.liveQuery(TicketsService.method.availability, { showId: "hamlet" });
  offer.subscribe(({ state, value, error }) => {
    heading.textContent = value ? `${value.title}: ${value.freeSeats} seats left` : (error?.message ?? state);
  });
}

export async function upload(edge: EdgeClient, file: File): Promise<string> {
  const id = crypto.randomUUID();
  const link = await edge.fetch(`/files/${id}?size=${file.size}`, { method: "POST" });
  const stored = await fetch(await link.text(), { method: "PUT", body: file });
  if (!stored.ok) {
    throw new Error("The file was not stored.");
  }
  return id;
}

export async function saveStatements(edge: EdgeClient): Promise<void> {
  await edge.download("/statements.csv", "statements.csv");
}
