import { CommittedError, UnknownOutcomeError } from "@rocketcycle/client";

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

/** report shows the outcome of a request for a few seconds. */
export async function report(outcome: Promise<string>): Promise<void> {
  const notice = byId("notice");
  [notice.className, notice.textContent] = await outcome.then(
    (text): [string, string] => ["buy", text],
    (error): [string, string] => {
      if (error instanceof CommittedError) {
        return ["buy", "Done."]; // only the response was lost
      }
      const unknown = error instanceof UnknownOutcomeError;
      return ["sell", unknown ? "No response. The request may still take effect." : (error.rawMessage ?? error.message)];
    },
  );
  clearTimeout(hiding);
  hiding = setTimeout(() => notice.replaceChildren(), 4000);
}
