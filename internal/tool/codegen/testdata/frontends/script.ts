import { EdgeClient, NotSentError } from "./gen/rkcy/client/index.js";
import { Seat_State, TicketsService } from "./gen/tickets/v1/app_pb.js";

const edge = new EdgeClient({ urls: ["http://localhost:11370"] });
edge.close();
const error: unknown = await edge.service(TicketsService).reserve({ showId: "hamlet" }).catch((thrown) => thrown);
console.log("not sent:", error instanceof NotSentError, typeof Seat_State.FREE);
