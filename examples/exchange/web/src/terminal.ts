import type { DescMessage, MessageShape } from "@bufbuild/protobuf";
import { CommittedError, type EdgeClient, type LiveListQuery } from "@rocketcycle/client";
import { drawCandles, drawDepth, type Level } from "./charts.js";
import * as pb from "./gen/exchange/v1/exchange_pb.js";
import { showMeters } from "./meters.js";
import { byId, clock, dollars, element, notify, percent, row, units, writer } from "./view.js";

/** The page follows this many of the best orders on each side of the book. */
const bookLimit = 400;

/**
 * startTerminal shows the exchange to a trader or, if there is none, to an anonymous user. Every panel is a live list. It returns
 * a function that stops the terminal and closes the client.
 */
export function startTerminal(edge: EdgeClient, trader?: { user: string; staff: EdgeClient }): () => void {
  const user = trader?.user;
  const exchange = edge.service(pb.Exchange);
  const ticket = byId<HTMLFormElement>("ticket");
  const redraws = new Map<string, () => void>();
  const closers = new Map<string, () => void>();
  const troubles = new Map<string, string>(); // the lists that are not live, and why
  // The cancel buttons share a writer, because the second click of a double click may hit the next order's.
  const writes = {
    place: writer(edge, "#place"),
    cancel: writer(edge, "#orders button"),
    deposit: writer(trader?.staff ?? edge, "#deposit"),
    withdraw: writer(edge, "#withdraw"),
  };
  let markets: pb.Market[] = [];
  let current = "";

  /** follow shows a live list, at most once per frame. It replaces the earlier list of that name. */
  function follow<D extends DescMessage>(name: string, schema: D, query: LiveListQuery<D>, show: (rows: MessageShape<D>[]) => void) {
    closers.get(name)?.();
    const list = edge.liveList(schema, query);
    let frame = 0;
    const redraw = () => {
      cancelAnimationFrame(frame);
      frame = requestAnimationFrame(() => show(list.snapshot().rows.map((r) => r.value)));
    };
    const unsubscribe = list.subscribe(({ state, error }) => {
      troubles.delete(name);
      if (state !== "live") {
        troubles.set(name, error?.rawMessage ?? "");
      }
      const title = [...troubles.values()].find(Boolean) ?? "";
      const textContent = troubles.size === 0 ? "Live" : title ? "Interrupted" : "Loading";
      Object.assign(byId("connection"), { className: textContent.toLowerCase(), textContent, title });
      redraw();
    });
    redraws.set(name, redraw);
    closers.set(name, () => [unsubscribe(), list.close(), cancelAnimationFrame(frame)]);
  }
  onresize = () => redraws.forEach((redraw) => redraw());

  const tabs = new Map<string, HTMLElement>();
  byId("markets").replaceChildren();
  follow("markets", pb.MarketSchema, { limit: 8 }, (rows) => {
    markets = rows;
    for (const market of markets.filter((m) => !tabs.has(m.id))) {
      const tab = byId("markets").appendChild(element("button", ""));
      tabs.set(market.id, tab);
      tab.onclick = () => open(market);
      follow(`ticker ${market.id}`, pb.TradeSchema, { filter: { market: market.id }, orderBy: "sequence desc", limit: 1 }, ([last]) =>
        tab.replaceChildren(element("b", "", market.id), element("span", sideOf(last), last ? dollars(last.price) : "")),
      );
    }
    if (!current && markets[0]) {
      open(markets.find(({ id }) => id === sessionStorage.getItem("market")) ?? markets[0]);
    }
  });

  if (user) {
    follow("account", pb.AccountSchema, { filter: { id: user } }, ([account]) => {
      const rows = account?.balances.map(({ asset, amount }) => row("", 0, element("b", "", asset), (asset === "USD" ? dollars : units)(amount)));
      byId("balances").replaceChildren(...(rows ?? [row("dim", 0, "Deposit play money to start.")]));
    });
  }

  follow("leaders", pb.AccountSchema, { orderBy: "volume desc", limit: 10 }, (leaders) => {
    const most = Number(leaders[0]?.volume) || 1;
    byId("leaders").replaceChildren(
      ...leaders.map(({ id, volume }) => row(id === user ? "me" : "", Number(volume) / most, id, `$${units(volume / 100n)}`)),
    );
  });

  function open({ id: market, name }: pb.Market): void {
    current = market;
    sessionStorage.setItem("market", market);
    tabs.forEach((tab, id) => tab.classList.toggle("current", id === market));
    byId("title").replaceChildren(`${market} / USD`, element("small", "", name));
    ticket.price.value = "";
    showTicket();
    const book = { bids: [] as Level[], asks: [] as Level[] };
    for (const [half, side, orderBy] of [["bids", pb.Side.BUY, "price desc"], ["asks", pb.Side.SELL, "price"]] as const) {
      follow(half, pb.OrderSchema, { filter: { market, side }, orderBy, limit: bookLimit }, (orders) => {
        book[half] = levels(orders);
        // The real book never crosses, so the other half's list is about to catch up.
        if (book.bids[0] && book.asks[0] && book.bids[0].price >= book.asks[0].price) {
          return;
        }
        showBook(book.bids, book.asks);
        drawDepth(book.bids, book.asks);
      });
    }
    follow("trades", pb.TradeSchema, { filter: { market }, orderBy: "sequence desc", limit: 1000 }, (trades) => {
      showTrades(trades);
      drawCandles(trades);
      if (trades[0] && !ticket.price.value && document.activeElement !== ticket.price) {
        setPrice(Number(trades[0].price));
      }
    });
    if (user) {
      follow("orders", pb.OrderSchema, { filter: { owner: user, market }, orderBy: "sequence desc", limit: 100 }, showOrders);
    }
  }

  function setPrice(cents: number): void {
    ticket.price.value = (cents / 100).toFixed(2);
    showTicket();
  }

  function showTicket(): void {
    ticket.className = ticket.side.value;
    const atMarket = ticket.kind.value === "market";
    ticket.price.disabled = ticket.lifetime.disabled = atMarket;
    byId("value").textContent = atMarket ? "At the best prices" : `$${dollars(100 * ticket.price.value * ticket.quantity.value)}`;
    byId("place").textContent = `${ticket.side.value === "buy" ? "Buy" : "Sell"} ${current}`;
  }

  function showBook(bids: Level[], asks: Level[]): void {
    const shown = Math.max(Math.floor(byId("bids").clientHeight / 21), 1);
    const most = Math.max(...[bids, asks].map((half) => half.slice(0, shown).at(-1)?.total ?? 0));
    for (const [id, side, half] of [["bids", "buy", bids], ["asks", "sell", asks]] as const) {
      const rows = half.slice(0, shown).map(({ price, size, total }) =>
        Object.assign(row(side, total / most, dollars(price), units(size), units(total)), { onpointerdown: () => setPrice(price) }),
      );
      byId(id).replaceChildren(...rows);
    }
    const [bid, ask] = [bids[0]?.price, asks[0]?.price];
    byId("spread").replaceChildren(...(bid && ask ? [element("b", "", dollars((bid + ask) / 2)), element("small", "", `Spread ${dollars(ask - bid)}`)] : []));
  }

  function showOrders(orders: pb.Order[]): void {
    const rows = orders.map((order) => {
      const cancel = Object.assign(element("button", "", "×"), { ariaLabel: "Cancel", disabled: writes.cancel.busy() });
      cancel.onclick = () => writes.cancel.run(() => exchange.cancelOrder({ id: order.id }).then(() => "Canceled."));
      const title = element("b", "", `${order.side === pb.Side.BUY ? "Buy" : "Sell"} ${order.market}`);
      const filled = `${units(order.quantity - order.remaining)} / ${units(order.quantity)}`;
      return row(sideOf(order), 0, title, dollars(order.price), filled, element("small", "", order.expires ? clock(order.expires.seconds) : "Never"), cancel);
    });
    byId("orders").replaceChildren(...rows);
  }

  async function place(): Promise<string> {
    const atMarket = ticket.kind.value === "market";
    const quantity = BigInt(ticket.quantity.valueAsNumber);
    const started = performance.now();
    const order = await exchange.placeOrder({
      market: current,
      side: ticket.side.value === "buy" ? pb.Side.BUY : pb.Side.SELL,
      quantity,
      ...(atMarket ? { atMarket } : { price: BigInt(Math.round(100 * ticket.price.value)), lifetime: Number(ticket.lifetime.value) }),
    });
    return describe(order, quantity, performance.now() - started);
  }

  /** Only staff may deposit, so this uses a development token with a staff role. */
  async function deposit(): Promise<string> {
    const all = [{ asset: "USD", amount: 250_000_00n }, ...[...tabs.keys()].map((asset) => ({ asset, amount: 1000n }))];
    for (const funds of all) {
      await trader?.staff.service(pb.Exchange).deposit({ owner: user, funds }).catch((error) => {
        if (!(error instanceof CommittedError)) { // otherwise only the response was lost, and the other assets must follow
          throw funds === all[0] ? error : new Error("The dollars were deposited, but perhaps not every asset.");
        }
      });
    }
    return "Deposited $250,000, and 1,000 of each asset.";
  }

  ticket.oninput = showTicket;
  ticket.onsubmit = (event) => {
    event.preventDefault();
    if (user) {
      writes.place.run(place);
    } else {
      byId<HTMLFormElement>("sign-in").user.focus();
      notify("Sign in first. Any name will do.", false);
    }
  };
  byId("deposit").onclick = () => writes.deposit.run(deposit);
  byId("withdraw").onclick = () => {
    const address = prompt("Withdraw $1,000 to this address. The bank refuses one without an @.", `${user}@example.com`);
    if (address !== null) {
      writes.withdraw.run(() => exchange.withdraw({ address, funds: { asset: "USD", amount: 1000_00n } }).then(() => `Paid $1,000 to ${address}.`));
    }
  };

  const running = new AbortController();
  void showMeters(edge, () => markets, running.signal);
  return () => {
    running.abort();
    closers.forEach((close) => close());
    edge.close();
  };
}

/** describe says what has become of an order for the given quantity. The response's quantity omits a canceled rest. */
function describe(order: pb.Order, asked: bigint, tookMs: number): string {
  const sentences = [`Filled ${units(order.quantity - order.remaining)} of ${units(asked)} in ${units(tookMs)} ms.`];
  if (order.remaining > 0n) {
    sentences.push("The rest is in the book.");
  }
  if (order.quantity < asked) {
    const reason = order.price === 0n ? "a market order takes only what the best 100 orders offer" : "an order meets at most 100 others";
    sentences.push(`The other ${units(asked - order.quantity)} were canceled, because ${reason}.`);
  }
  if (order.ownCanceled > 0) {
    sentences.push(`It canceled ${order.ownCanceled} of your own orders, because you cannot trade with yourself.`);
  }
  return sentences.join(" ");
}

const sideOf = (of?: { side: pb.Side }) => (of?.side === pb.Side.SELL ? "sell" : "buy");

/** levels sums the orders of one side by price. If the list is full, its last price may be incomplete, and is left out. */
function levels(orders: pb.Order[]): Level[] {
  const sizes = new Map<bigint, number>();
  orders.forEach(({ price, remaining }) => sizes.set(price, (sizes.get(price) ?? 0) + Number(remaining)));
  let total = 0;
  const all = [...sizes].map(([price, size]) => ({ price: Number(price), size, total: (total += size) }));
  return orders.length === bookLimit && all.length > 1 ? all.slice(0, -1) : all;
}

function showTrades(trades: pb.Trade[]): void {
  byId("trades").replaceChildren(
    ...trades.slice(0, 30).map((t) => row(sideOf(t), 0, dollars(t.price), units(t.quantity), element("small", "", clock(t.time!.seconds)))),
  );
  const prices = trades.map((t) => Number(t.price));
  const change = prices[0]! / prices.at(-1)! - 1;
  const stats = {
    Change: percent(change),
    High: dollars(Math.max(...prices)),
    Low: dollars(Math.min(...prices)),
    [`Volume of ${units(trades.length)} trades`]: `$${units(trades.reduce((sum, t) => sum + t.price * t.quantity, 0n) / 100n)}`,
  };
  const tint = change < 0 ? "sell" : "buy";
  const cells = Object.entries(stats).map(([name, value], i) => element("div", "", element("dt", "", name), element("dd", i ? "" : tint, value)));
  byId("stats").replaceChildren(...(trades[0] ? cells : []));
  byId("last").className = tint;
  byId("last").textContent = trades[0] ? dollars(trades[0].price) : "";
}
