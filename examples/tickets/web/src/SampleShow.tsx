import { EdgeClient, type ListSnapshot } from "@rocketcycle/client";
import { Form } from "./Form";
import { type Show, TicketsService } from "./gen/tickets/v1/app_pb";

const showId = "tempest";

/** Each row has a letter, a number of seats and a price. */
const rows = [["a", 10, 80], ["b", 12, 80], ["c", 14, 60], ["d", 14, 60], ["e", 16, 45], ["f", 16, 45], ["g", 16, 30]] as const;

// Seats of one price are reserved in the order of their keys, so the numbers need two digits.
const seats = rows.flatMap(([letter, length, price]) =>
  Array.from({ length }, (_, i) => ({ id: `${showId}-${letter}${String(i + 1).padStart(2, "0")}`, price: BigInt(price) })),
);

/** SampleShow offers to fill a theater. That works only in development, in a browser that has opened the printed link. */
export function SampleShow({ shows, onAdded }: { shows: ListSnapshot<Show>; onAdded: (id: string) => void }) {
  const local = ["localhost", "127.0.0.1"].includes(location.hostname);
  if (!local || shows.state !== "live" || shows.rows.some(({ key }) => key === showId)) {
    return null;
  }
  const add = async () => {
    const admin = new EdgeClient({ urls: [location.origin] });
    try {
      await admin.service(TicketsService).addShow({ show: { id: showId, title: "The Tempest" }, seats });
      onAdded(showId);
    } finally {
      admin.close();
    }
  };
  return <Form id="sample" button="Add a sample show" send={add} />;
}
