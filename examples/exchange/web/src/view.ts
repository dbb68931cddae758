import { type EdgeClient, WriteTracker } from "@rocketcycle/client";

export const byId = <T extends HTMLElement = HTMLElement>(id: string) => document.getElementById(id) as T;

/** element creates an element. Strings become text nodes, so the names of other users cannot inject markup. */
export function element(tag: string, className: string, ...children: (Node | string)[]): HTMLElement {
  const e = document.createElement(tag);
  e.className = className;
  e.append(...children);
  return e;
}

/** row creates a row of a table, with a bar behind it that fills the given share of its width. */
export function row(className: string, bar: number, ...cells: (HTMLElement | string)[]): HTMLElement {
  const e = element("div", `row ${className}`, ...cells.map((cell) => (typeof cell === "string" ? element("span", "", cell) : cell)));
  e.style.setProperty("--bar", `${100 * bar}%`);
  return e;
}

const formatter = (options: Intl.NumberFormatOptions) => new Intl.NumberFormat("en-US", options).format;
const decimal = formatter({ minimumFractionDigits: 2, maximumFractionDigits: 2 });

export const units = formatter({ maximumFractionDigits: 0 });
export const dollars = (cents: number | bigint) => decimal(Number(cents) / 100);
export const percent = formatter({ style: "percent", minimumFractionDigits: 2, signDisplay: "always" });
export const clock = (seconds: number | bigint) => new Date(1000 * Number(seconds)).toTimeString().slice(0, 8);

let hiding: ReturnType<typeof setTimeout> | undefined;

/** notify shows a message. Good news disappears after a few seconds, and anything else stays until the next message. */
export function notify(text: string, good: boolean): void {
  Object.assign(byId("notice"), { className: good ? "buy" : "sell", textContent: text });
  clearTimeout(hiding);
  if (good) {
    hiding = setTimeout(() => byId("notice").replaceChildren(), 6000);
  }
}

/** A write whose result is the message to show. */
type Send = () => Promise<string>;

/** writer makes the writes of the buttons that a selector matches. It ignores a double click, and shows their state. */
export function writer(edge: EdgeClient, selector: string): { run: (send: Send) => void; busy: () => boolean } {
  const tracker = new WriteTracker<[], string>();
  let shown = tracker.snapshot().state;
  tracker.subscribe(() => {
    const { state, busy, message, value } = tracker.snapshot();
    document.querySelectorAll<HTMLButtonElement>(selector).forEach((button) => (button.disabled = busy));
    if (state !== shown) {
      shown = state;
      notify(state === "done" ? (value ?? "Done.") : message, state === "done");
    }
  });
  return { run: (send) => void tracker.run(edge.connection, send, []), busy: () => tracker.snapshot().busy };
}
