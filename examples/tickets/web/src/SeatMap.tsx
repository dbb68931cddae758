import type { EdgeClient, User } from "@rocketcycle/client";
import { useLiveList } from "@rocketcycle/client/react";
import { useState } from "react";
import { Form } from "./Form";
import { type Seat, Seat_State, SeatSchema, TicketsService } from "./gen/tickets/v1/app_pb";
import { useHeading } from "./seats";

/** This is the token that a payment provider's form would return. The example's provider moves no money. */
const card = "sample";

/** SeatMap shows the seats of a show as everyone reserves and buys them. Only the user's own seats have a holder. */
export function SeatMap({ edge, user, showId }: { edge: EdgeClient; user: User; showId: string }) {
  const tickets = edge.service(TicketsService);
  const heading = useHeading(edge, showId);
  const list = useLiveList(edge, SeatSchema, { filter: { showId } });
  const [selectedId, select] = useState<string>();
  const seats = list.rows.map((row) => row.value).sort((a, b) => a.id.localeCompare(b.id, "en", { numeric: true }));
  const selected = seats.find((seat) => seat.id === selectedId && seat.state === Seat_State.FREE);
  const own = seats.filter((seat) => seat.holder === user.id);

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
        {selected ? (
          <Form id="buy" button={`Buy ${nameOf(selected)} for $${selected.price}`} send={() => tickets.buy({ seatId: selected.id, card })} />
        ) : (
          <p>Click a free seat to buy it, or hold the cheapest ones for 15 minutes.</p>
        )}
        <Form id="reserve" button="Hold" done="" send={(field) => tickets.reserve({ showId, count: Number(field("count")) })}>
          <input name="count" aria-label="Number of seats" type="number" min="1" max="10" defaultValue="2" required />
        </Form>
        {own.length > 0 && <h2>Your seats</h2>}
        <ul id="own">
          {own.map((seat) => (
            <li key={seat.id}>
              <span><b>{nameOf(seat)}</b> ${String(seat.price)}</span>
              {seat.state === Seat_State.HELD ? (
                <>
                  <Form button="Pay" send={() => tickets.buy({ seatId: seat.id, card })} />
                  <Form button="Give back" send={() => tickets.giveBack({ id: seat.id })} />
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

/** nameOf returns "C7" for the key "tempest-c7". */
const nameOf = (seat: Seat) => seat.id.replace(/.*-/, "").toUpperCase();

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
