import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";

/** Link is a connection through a Proxy. */
interface Link {
  readonly sockets: Socket[];
  /** Nothing passes until this resolves, not even the end of the connection. */
  blocked?: Promise<unknown>;
}

/** Proxy is a bad network in front of an edge. It works on TCP, so that the client's real connections suffer. */
export class Proxy {
  /** The port of the edge. */
  target: number;
  /** Each chunk of data is delayed by this long. */
  delayMs = 0;
  /** Set while the next data from the edge is to be lost, together with its connection. */
  losesResponse = false;
  readonly #server = createServer({ allowHalfOpen: true, noDelay: true }, (client) => this.#accept(client));
  readonly #links = new Set<Link>();
  #outage: Promise<unknown> | undefined;

  constructor(target: number) {
    this.target = target;
  }

  /** Starts the proxy, and returns its URL. */
  async listen(): Promise<string> {
    await once(this.#server.listen(0, "127.0.0.1"), "listening");
    return `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  /** Breaks all connections. */
  drop(): void {
    this.#links.forEach((link) => this.#break(link));
  }

  /** Makes all present connections silent for good, as when a router forgets them. New ones work. */
  blackhole(): void {
    this.#links.forEach((link) => (link.blocked = new Promise(() => {})));
  }

  /** Holds all data for a while. It then arrives, even if the client has given up and sent it again elsewhere. */
  hold(ms: number): Promise<unknown> {
    this.#outage = sleep(ms);
    return this.#outage;
  }

  #accept(client: Socket): void {
    const edge = connect({ host: "127.0.0.1", port: this.target, allowHalfOpen: true, noDelay: true });
    const link: Link = { sockets: [client, edge] };
    this.#links.add(link);
    for (const [from, to] of [[client, edge], [edge, client]] as const) {
      let delivered: Promise<unknown> = Promise.resolve();
      const pass = (deliver: () => void) => {
        const due = Promise.all([delivered, link.blocked, this.#outage, this.delayMs > 0 && sleep(this.delayMs)]);
        delivered = due.then(deliver);
      };
      from.on("data", (chunk: Buffer) => {
        if (from === edge && this.losesResponse && !link.blocked) {
          this.losesResponse = false;
          this.#break(link);
        } else {
          pass(() => to.write(chunk));
        }
      });
      from.on("end", () => pass(() => to.end()));
      from.on("error", () => pass(() => this.#break(link)));
    }
  }

  #break(link: Link): void {
    link.sockets.forEach((socket) => socket.destroy());
    this.#links.delete(link);
  }
}
