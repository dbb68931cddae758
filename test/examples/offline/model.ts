import type { Client } from "@connectrpc/connect";
import type { RpgService } from "../../../examples/rpg/web/src/gen/rpg/v1/edge_pb.js";
import type { Character } from "../../../examples/rpg/web/src/gen/rpg/v1/model_pb.js";

/** Hero is the model of a character. Its gold reveals a write that took effect twice, and its items reveal their order. */
interface Hero {
  fullname: string;
  gold: bigint;
  items: string[];
}

/** State holds a player's characters by their keys. */
export type State = ReadonlyMap<string, Hero>;

export function heroOf({ fullname, currency, items }: Character): Hero {
  return { fullname, gold: currency?.gold ?? 0n, items: items.map(({ id }) => id) };
}

export function describe(hero: Hero | undefined): string {
  return hero ? `${hero.fullname} with ${hero.gold} gold and [${hero.items}]` : "absent";
}

/** Write is a change to the model, with the call that makes it and the response that the call must get. */
export interface Write {
  send(rpg: Client<typeof RpgService>): Promise<Character>;
  response: string;
}

/** Model is the sequence of states that a player's characters pass through if each write takes effect once, in order. */
export class Model {
  /** State n is the result of the first n writes. */
  readonly states: State[] = [new Map()];
  readonly keys: string[];
  readonly #playerId: string;

  constructor(playerId: string) {
    this.#playerId = playerId;
    this.keys = ["a", "b", "c"].map((suffix) => `${playerId}-${suffix}`);
  }

  get writes(): number {
    return this.states.length - 1;
  }

  /** Adds a write to a character. `kind` is between 0 and 1, and selects it; 0 changes everything that a page shows. */
  add(id: string, kind: number): Write {
    const state = new Map(this.states.at(-1));
    const name = `w${this.states.length}`;
    const before = state.get(id);
    let send: Write["send"];
    if (!before) {
      state.set(id, { fullname: name, gold: 0n, items: [] });
      send = (rpg) => rpg.createCharacter({ character: { id, playerId: this.#playerId, fullname: name } });
    } else if (kind < 0.35) {
      const fullname = kind < 0.25 ? name : before.fullname; // a wait must also end if the write has changed nothing
      state.set(id, { ...before, fullname });
      send = (rpg) => rpg.updateCharacter({ character: { id, fullname }, updateMask: { paths: ["fullname"] } });
    } else if (kind < 0.9) {
      state.set(id, { ...before, gold: before.gold + 1n, items: [...before.items, name] });
      send = (rpg) => rpg.fundCharacter({ id, currency: { gold: 1n }, items: [{ id: name }] });
    } else {
      state.delete(id);
      send = (rpg) => rpg.deleteCharacter({ id });
    }
    this.states.push(state);
    return { send, response: describe(state.get(id) ?? before) };
  }
}
