import type { Client } from "@connectrpc/connect";
import { Code, type EdgeClient, EdgeError, type LiveList, type Row } from "@rocketcycle/client";
import { Action } from "./activity.js";
import { connect } from "./connect.js";
import { byId, element, keyed, onSubmit } from "./dom.js";
import { type OfferView, RpgService } from "./gen/rpg/v1/edge_pb.js";
import { type Character, CharacterSchema, type Currency, PlayerSchema, type TradeSide } from "./gen/rpg/v1/model_pb.js";

const valueOf = (id: string) => byId<HTMLInputElement>(id).value.trim();

/** Game is the page of a signed-in user. It changes nothing on screen itself: all state comes from live lists and live queries. */
export class Game {
  readonly #user: string;
  readonly #edge: EdgeClient;
  readonly #rpg: Client<typeof RpgService>;
  readonly #staff: Client<typeof RpgService>;
  readonly #actions: Record<"recruit" | "offer" | "answer" | "grant", Action>;
  #partner: LiveList<typeof CharacterSchema> | undefined;

  constructor(user: string) {
    this.#user = user;
    this.#edge = connect(user);
    this.#rpg = this.#edge.service(RpgService);
    const staff = connect("game-master", "submitter");
    this.#staff = staff.service(RpgService);
    this.#actions = {
      recruit: new Action(this.#edge, "recruit"),
      offer: new Action(this.#edge, "offer"),
      answer: new Action(this.#edge, "answer"),
      grant: new Action(staff, "grant"),
    };
  }

  start(): void {
    const characters = this.#edge.liveList(CharacterSchema, { filter: { owner: this.#user } });
    const received = this.#edge.liveQuery(RpgService.method.readOffers, {});
    const sent = this.#edge.liveQuery(RpgService.method.readOffers, { sent: true });

    const showCharacters = keyed(byId("characters"), (row: Row<Character>) => this.#characterCard(row.value));
    // Each response has new objects. An offer never changes, so its card is outdated only if a name is.
    const identify = ({ offer, lhsName, rhsName }: OfferView) => JSON.stringify([offer?.id, lhsName, rhsName]);
    const showReceived = keyed(byId("received"), (view: OfferView) => this.#offerCard(view, true), identify);
    const showSent = keyed(byId("sent"), (view: OfferView) => this.#offerCard(view, false), identify);
    characters.subscribe(({ rows }) => {
      showCharacters(rows);
      showChoices("from", rows);
    });
    received.subscribe(({ value }) => showReceived(value?.offers ?? []));
    sent.subscribe(({ value }) => showSent(value?.offers ?? []));
    const panels = { characters, received, sent };
    for (const [id, panel] of Object.entries(panels)) {
      panel.subscribe(() => {
        const { state, error } = panel.snapshot();
        byId(id).dataset["state"] = error ? "failed" : state; // only a live panel may say that it is empty
        this.#showConnection(Object.values(panels).map((p) => p.snapshot()));
      });
    }

    onSubmit("recruit", () => this.#recruit(valueOf("fullname")));
    onSubmit("offer", () => this.#offer());
    let typing: ReturnType<typeof setTimeout> | undefined;
    byId("partner").oninput = () => {
      clearTimeout(typing);
      this.#followPartner("");
      typing = setTimeout(() => this.#followPartner(valueOf("partner")), 200);
    };
  }

  #showConnection(panels: { state: string; error?: EdgeError }[]): void {
    const failed = panels.find(({ state }) => state === "failed" || state === "rejected");
    const state = failed ? "failed" : (panels.find((panel) => panel.state !== "live")?.state ?? "live");
    const status = byId("connection");
    status.className = state;
    status.textContent = failed?.error?.rawMessage ?? (state === "live" ? `Live at ${new URL(this.#edge.url).host}` : "Connecting…");
  }

  /** Offers the characters of another user as choices. They arrive without their private fields. */
  #followPartner(owner: string): void {
    this.#partner?.close();
    this.#partner = owner ? this.#edge.liveList(CharacterSchema, { filter: { owner } }) : undefined;
    showChoices("to", []);
    this.#partner?.subscribe(({ state, rows }) => state === "closed" || showChoices("to", rows));
  }

  #recruit(fullname: string): void {
    let playerId: string | undefined; // kept, so that a retry sends the same request
    this.#actions.recruit.run(`Recruit ${fullname}`, async (options) => {
      playerId ??= await this.#playerId().catch((error: EdgeError) => {
        throw new Error(`Nobody was recruited, because your player is not ready: ${error.rawMessage}`);
      });
      await this.#rpg.createCharacter({ character: { playerId, fullname } }, options);
      if (valueOf("fullname") === fullname) {
        byId<HTMLFormElement>("recruit").reset();
      }
    });
  }

  /**
   * Returns the user's player, which it creates on first use. Alice and alice are two users, but usernames ignore case,
   * so the later player's gets a number.
   */
  async #playerId(): Promise<string> {
    for (let n = 1; ; n++) {
      // This also finds the player if another tab has just taken the username for it.
      const { rows } = await this.#edge.list(PlayerSchema, { filter: { owner: this.#user }, pageSize: 1 });
      const username = n === 1 ? this.#user : `${this.#user} (${n})`;
      try {
        return rows[0]?.key ?? (await this.#rpg.createPlayer({ player: { username, active: true } })).id;
      } catch (error) {
        if (!(error instanceof EdgeError && error.code === Code.AlreadyExists)) {
          throw error;
        }
      }
    }
  }

  #offer(): void {
    const side = (character: string, amount: string) => ({
      characterId: valueOf(character),
      currency: { [valueOf(`${amount}-unit`)]: BigInt(byId<HTMLInputElement>(amount).valueAsNumber) },
    });
    const trade = { lhs: side("from", "give"), rhs: side("to", "get") };
    this.#actions.offer.run(`Send an offer to ${valueOf("partner")}`, (options) => this.#rpg.createOffer(trade, options));
  }

  #characterCard({ id, fullname, currency }: Character): HTMLElement {
    const amount = (unit: string, n = 0n) => element("span", "amount", element("b", unit, String(n)), ` ${unit}`);
    const request = { id, currency: { gold: 100n, faction0: 10n } };
    const grant = this.#actions.grant.button("Grant", "grant", () =>
      this.#actions.grant.run(`Grant funds to ${fullname}, as staff`, (options) => this.#staff.fundCharacter(request, options)),
    );
    grant.title = "Add 100 gold and 10 gems. Only staff may do that, so this uses a development token with a staff role.";
    const purse = element("p", "purse", amount("gold", currency?.gold), amount("gems", currency?.faction0));
    return element("li", "", element("span", "avatar", [...fullname][0] ?? "?"), element("div", "", element("h3", "", fullname), purse), grant);
  }

  #offerCard({ offer, lhsName, rhsName }: OfferView, received: boolean): HTMLElement {
    const { id, sender, recipient, lhs, rhs } = offer!;
    const [other, mine, theirs] = received ? [sender, rhs, lhs] : [recipient, lhs, rhs];
    const terms = element("p", "terms", "You give ", element("b", "", describe(mine)), " and get ", element("b", "", describe(theirs)));
    const names = received ? [rhsName, lhsName] : [lhsName, rhsName];
    const between = element("small", "", names.map((name) => name || "a deleted character").join(" ⇄ "));
    const { answer } = this.#actions;
    const action = (label: string, className: string, method: "acceptOffer" | "cancelOffer") =>
      answer.button(label, className, () =>
        answer.run(`${label} the offer ${received ? "from" : "to"} ${other}`, (options) => this.#rpg[method]({ id }, options)),
      );
    const actions = received
      ? [action("Accept", "accept primary", "acceptOffer"), action("Decline", "cancel", "cancelOffer")]
      : [action("Withdraw", "cancel", "cancelOffer")];
    return element("li", "", element("div", "", element("h3", "", `${received ? "From" : "To"} ${other}`), terms, between), ...actions);
  }
}

/** showChoices fills a select element with characters, and keeps the selection. */
function showChoices(id: string, rows: readonly Row<Character>[]): void {
  const select = byId<HTMLSelectElement>(id);
  const selected = select.value;
  select.replaceChildren(...rows.map(({ key, value }) => new Option(value.fullname, key, false, key === selected)));
}

/** describe lists everything on one side of an offer, including what this page cannot offer itself. */
function describe(side: TradeSide | undefined): string {
  const units = { gold: "gold", faction0: "gems", faction1: "faction 1 currency", faction2: "faction 2 currency" };
  const amounts = Object.entries(units).flatMap(([field, unit]) => {
    const n = side?.currency?.[field as keyof Currency];
    return n ? [`${n} ${unit}`] : [];
  });
  return [...amounts, ...(side?.items ?? []).map((item) => `the item ${item.id}`)].join(", ") || "nothing";
}
