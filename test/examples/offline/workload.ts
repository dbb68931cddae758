// The client's side of TestTypeScriptOnBadNetwork. One client writes through two proxies, while faults strike them and
// their edges. A second client only watches. The seed fixes the writes and the faults, but not their exact timing.
import { createHash } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { type Config, EdgeClient } from "@rocketcycle/client";
import { WebSocket } from "ws";
import { RpgService } from "../../../examples/rpg/web/src/gen/rpg/v1/edge_pb.js";
import { CharacterSchema } from "../../../examples/rpg/web/src/gen/rpg/v1/model_pb.js";
import { describe, heroOf, Model, type State, type Write } from "./model.js";
import { Proxy } from "./proxy.js";

/** The test's type networkWorkload describes these fields. */
const options = JSON.parse(process.argv[2]!) as {
  name: string; seed: string; cycles: number; idleMs?: number; webSocket: boolean; without: string;
  direct: string; key: string; ports: number[]; killer: string;
};
Object.assign(globalThis, { WebSocket });

let draws = 0;
const random = () => createHash("sha256").update(`${options.seed} ${draws++}`).digest().readUInt32BE() / 2 ** 32;

function violation(text: string): never {
  console.log(`VIOLATION: ${text}`);
  process.exit(1);
}

const { name, without } = options;
const model = new Model(name);
const proxies = options.ports.map((port) => new Proxy(port));
const urls = await Promise.all(proxies.map((proxy) => proxy.listen()));
let retries = 0;
const config: Config = { urls, idleMs: options.idleMs, webSocket: options.webSocket, timeoutMs: 120_000, onRetry: () => retries++ };
const writer = new EdgeClient({
  ...config,
  ordered: without !== "order",
  interceptors: without === "keys" ? [(next) => (request) => (request.header.delete("idempotency-key"), next(request))] : [],
});
const watcher = new EdgeClient(without === "silence" ? { ...config, idleMs: 600_000 } : config);
const direct = new EdgeClient({ urls: [options.direct], token: options.key, timeoutMs: 120_000 }).service(RpgService);

/** Screen is a live list and a live query of the player's characters. */
class Screen {
  readonly list;
  readonly query;

  constructor(client: EdgeClient) {
    this.list = client.liveList(CharacterSchema, { filter: { owner: name } });
    this.query = client.liveQuery(RpgService.method.readPlayer, { id: name });
  }

  /** Returns how the screen differs from every state of the model that has at least this many writes, or "". */
  lacks(writes: number): string {
    const [list, query] = [this.list.snapshot(), this.query.snapshot()];
    const states = model.states.slice(writes);
    const rows = model.keys.map((key) => list.rows.find((row) => row.key === key)).map((row) => describe(row && heroOf(row.value)));
    // A list can show a later write before an earlier one that is on another worker. Both are then still unawaited.
    const listed = model.keys.every((key, i) => states.some((state) => describe(state.get(key)) === rows[i]));
    if (!listed || list.rows.length !== rows.filter((row) => row !== "absent").length) {
      return `the ${list.state} list shows ${rows.join("; ")} in ${list.rows.length} rows`;
    }
    const names = query.value?.characters.map(({ id, fullname }) => `${id}=${fullname}`).sort().join();
    const namesOf = (state: State) => [...state].map(([id, { fullname }]) => `${id}=${fullname}`).sort().join();
    return states.some((state) => namesOf(state) === names) ? "" : `the ${query.state} query shows ${names}`;
  }

  get live(): boolean {
    return this.list.snapshot().state === "live" && this.query.snapshot().state === "live";
  }

  async load(): Promise<void> {
    await Promise.all([this.list.until(), this.query.until()]);
  }
}

await direct.createPlayer({ player: { id: name, username: name, owner: name } });
const screens = { writer: new Screen(writer), watcher: new Screen(watcher) };
await Promise.all([screens.writer.load(), screens.watcher.load()]);

/** The number of writes that the writer's screen has been promised to show. It must never fall behind them again. */
let synced = 0;
function checkScreen(): void {
  const lack = screens.writer.lacks(synced);
  if (lack && without !== "order") { // that control must fail because of a write's result
    violation(`stale screen: after waiting for write ${synced}, ${lack}`);
  }
}
screens.writer.list.subscribe(checkScreen);
screens.writer.query.subscribe(checkScreen);

async function write({ send, response }: Write, number: number, waits: boolean): Promise<void> {
  const got = await send(writer.service(RpgService)).then((character) => describe(heroOf(character)), String);
  if (got !== response) {
    violation(`wrong result: write ${number} returned ${got} instead of ${response}`);
  }
  if (waits) {
    await (without === "sync" ? undefined : writer.sync());
    synced = Math.max(synced, number);
    checkScreen();
  }
}

/** Each fault strikes the edge that the writer is using, and returns when it is over. */
const faults: Record<string, (proxy: Proxy, size: number) => unknown> = {
  drop: () => proxies.forEach((proxy) => proxy.drop()),
  "lost response": (proxy) => (proxy.losesResponse = true),
  blackhole: () => proxies.forEach((proxy) => proxy.blackhole()),
  "late delivery": (proxy, size) => proxy.hold((1 + size) * (options.idleMs ?? 10_000)),
  outage: (_, size) => Promise.all(proxies.map((proxy) => proxy.hold(2_000 * size))),
  async delay(proxy, size) {
    proxy.delayMs = 150 * size;
    await sleep(500);
    proxy.delayMs = 0;
  },
  async kill(proxy) {
    const response = await fetch(`${options.killer}/${proxies.indexOf(proxy)}`, { method: "POST" });
    proxy.target = Number(await response.text());
  },
};

for (let cycle = 0; cycle < options.cycles; cycle++) {
  const shuffled = Object.entries(faults).map(([fault, strike]) => ({ fault, strike, rank: random() })).sort((a, b) => a.rank - b.rank);
  for (const { fault, strike } of shuffled) {
    console.log(`${fault} after write ${model.writes}`);
    const [delayMs, size, count] = [20 * random(), random(), 3 + Math.floor(6 * random())];
    const steps = [sleep(delayMs).then(() => strike(proxies[urls.indexOf(writer.url)]!, size))];
    for (let i = 0; i < count; i++) { // nothing waits for the previous write
      const next = model.add(model.keys[Math.floor(random() * model.keys.length)]!, random());
      steps.push(write(next, model.writes, random() < 0.3 || i === count - 1));
    }
    await Promise.all(steps);
  }
}

// The last fault hides the last write from both screens, and neither client does anything that would reveal that.
proxies.forEach((proxy) => (proxy.losesResponse = false));
await Promise.all([screens.writer.load(), screens.watcher.load()]);
proxies.forEach((proxy) => proxy.blackhole());
await model.add(model.keys[0]!, 0).send(direct);
const stopped = performance.now();
for (const [client, screen] of Object.entries(screens)) {
  while (screen.lacks(model.writes) || !screen.live) {
    if (performance.now() - stopped > 15_000) {
      violation(`no convergence: 15 s after the last fault, for the ${client}, ${screen.lacks(model.writes) || "the screen is not live"}`);
    }
    await sleep(10);
  }
}
console.log(`converged in ${Math.round(performance.now() - stopped)} ms, after ${model.writes} writes and ${retries} retries`);
process.exit(0);
