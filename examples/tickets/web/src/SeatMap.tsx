import type { EdgeClient, User, WriteSnapshot } from "@rocketcycle/client";
import { useLiveList, useWrite } from "@rocketcycle/client/react";
import { useState } from "react";
import { Form } from "./Form";
import { type Seat, Seat_State, SeatSchema, TicketsService } from "./gen/tickets/v1/app_pb";
import { useHeading } from "./seats";
import { TimeLeft } from "./TimeLeft";

/** This is the token that a payment provider's form would return. The example's provider moves no money. */
const card = "sample";

type Action = "buy" | "giveBack";

/** SeatMap shows the seats of a show as everyone reserves and buys them. Only the user's own seats have a holder. */
export function SeatMap({ edge, user, showId }: { edge: EdgeClient; user: User; showId: string }) {
  const tickets = edge.service(TicketsService);
  const heading = useHeading(edge, showId);
  const list = useLiveList(edge, SeatSchema, { filter: { showId } });
  const [selectedId, select] = useState<string>();
  const seats = list.rows.map((row) => row.value).sort((a, b) => a.id.localeCompare(b.id, "en", { numeric: true }));
  const picked = seats.find((seat) => seat.id === selectedId);
  const selected = picked?.state === Seat_State.FREE ? picked : undefined;
  const own = seats.filter((seat) => seat.holder === user.id);
  // A seat's buttons disappear as soon as its state changes, so the state of their writes lives here.
  const write = useWrite(edge, (action: Action, { id }: Seat) =>
    action === "buy" ? tickets.buy({ seatId: id, card }) : tickets.giveBack({ id }),
  );
  const button = (action: Action, seat: Seat, label: string) => (
    <button className={action} disabled={write.busy} onClick={() => write.run(action, seat)}>{label}</button>
  );
  const isLost = (seat?: Seat) => seat !== undefined && seat.state !== Seat_State.FREE && seat.holder !== user.id;
  const written = seats.find((seat) => seat.id === write.args?.[1].id);
  const refusedAsLost = write.state === "refused" && written !== undefined && isLost(written);

  return (
    <div className="show">
      <section className="theater">
        <h2><span id="heading">{heading}</span> <span id="state" className={list.state}>{list.state}</span></h2>
        <div className="stage">Stage</div>
        <div id="seats">
          {[...new Set(seats.map(rowOf))].map((row) => (
            <div key={row} className="row">
              {seats.filter((seat) => rowOf(seat) === row).map((seat) => (
                <button
                  key={seat.id}
                  id={seat.id}
                  className={`seat ${lookOf(seat, user)}`}
                  title={`${nameOf(seat)}, $${seat.price}, ${lookOf(seat, user)}`}
                  aria-pressed={seat === selected}
                  disabled={seat.state !== Seat_State.FREE}
                  onClick={() => select(seat.id)}
                >
                  {nameOf(seat)}
                </button>
              ))}
            </div>
          ))}
        </div>
        <ul className="legend">
          {["free", "held", "sold", "yours"].map((look) => <li key={look}><i className={`seat ${look}`} /> {look}</li>)}
        </ul>
      </section>

      <aside>
        <h2>Pick a seat</h2>
        <div id="buy">
          {selected && button("buy", selected, `Buy ${nameOf(selected)} for $${selected.price}`)}
          {!selected && <p>Click a free seat to buy it, or hold the cheapest ones for 15 minutes.</p>}
        </div>
        <output id="lost">{picked && isLost(picked) && !(refusedAsLost && picked === written) && lostText(picked)}</output>
        <output id="outcome" className={write.state}>{refusedAsLost ? lostText(written) : outcomeOf(write)}</output>
        <Form id="reserve" button="Hold" done="" send={(field) => tickets.reserve({ showId, count: Number(field("count")) })}>
          <input name="count" aria-label="Number of seats" type="number" min="1" max="10" defaultValue="2" required />
        </Form>
        {own.length > 0 && <h2>Your seats</h2>}
        <ul id="own">
          {own.map((seat) => (
            <li key={seat.id}>
              <span>
                <b>{nameOf(seat)}</b> ${String(seat.price)}
                {seat.state === Seat_State.HELD && seat.heldUntil && <TimeLeft edge={edge} until={seat.heldUntil.seconds} />}
              </span>
              {seat.state === Seat_State.HELD ? (
                <>
                  {button("buy", seat, "Pay")}
                  {button("giveBack", seat, "Give back")}
                </>
              ) : (
                <em>{seat.state === Seat_State.SOLD ? "paid" : "paying…"}</em>
              )}
            </li>
          ))}
        </ul>
      </aside>
    </div>
  );
}

const lostText = (seat: Seat) => `${nameOf(seat)} has gone to another customer.`;

/** outcomeOf names the seat, because the customer may have picked another one since. */
function outcomeOf({ state, args, message }: WriteSnapshot<[Action, Seat], Seat>): string {
  if (!args) {
    return "";
  }
  const [action, seat] = args;
  const name = nameOf(seat);
  switch (state) {
    case "waiting":
      return action === "buy" ? `Buying ${name}…` : `Giving ${name} back…`;
    case "done":
      return action === "buy" ? `${name} is yours.` : `You have given ${name} back.`;
    default:
      return `${name}: ${message}`;
  }
}

/** nameOf returns "C7" for the key "tempest-c07". */
const nameOf = (seat: Seat) => seat.id.replace(/.*-/, "").replace(/(\D)0+(?=\d)/, "$1").toUpperCase();

const rowOf = (seat: Seat) => nameOf(seat).replace(/\d+$/, "");

function lookOf(seat: Seat, user: User): string {
  if (seat.holder === user.id) {
    return "yours";
  }
  if (seat.state === Seat_State.FREE) {
    return "free";
  }
  return seat.state === Seat_State.SOLD ? "sold" : "held";
}
