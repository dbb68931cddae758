import { EdgeClient, type ListSnapshot } from "@rocketcycle/client";
import { Form } from "./Form";
import { type Show, TicketsService } from "./gen/tickets/v1/app_pb";

const showId = "tempest";

/** Each row has a letter, a number of seats and a price. */
const rows = [["a", 10, 80], ["b", 12, 80], ["c", 14, 60], ["d", 14, 60], ["e", 16, 45], ["f", 16, 45], ["g", 16, 30]] as const;

/** SampleShow offers to fill a theater. That works only in development, where a client without a token is an admin. */
export function SampleShow({ shows, onAdded }: { shows: ListSnapshot<Show>; onAdded: (id: string) => void }) {
  const local = ["localhost", "127.0.0.1"].includes(location.hostname);
  if (!local || shows.state !== "live" || shows.rows.some(({ key }) => key === showId)) {
    return null;
  }
  const add = async () => {
    const admin = new EdgeClient({ urls: [location.origin], ordered: false });
    const tickets = admin.service(TicketsService);
    try {
      await tickets.createShow({ id: showId, title: "The Tempest" });
      onAdded(showId);
      for (const [letter, length, price] of rows) {
        const ids = Array.from({ length }, (_, i) => `${showId}-${letter}${i + 1}`);
        await Promise.all(ids.map((id) => tickets.createSeat({ id, showId, price: BigInt(price) })));
      }
    } finally {
      admin.close();
    }
  };
  return <Form id="sample" button="Add a sample show" send={add} />;
}
