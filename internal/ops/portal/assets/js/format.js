// Formatting of numbers, times and IDs.

let skew = 0; // server time minus local time
export function setClock(serverMs) { skew = Number(serverMs) - Date.now(); }
export const now = () => Date.now() + skew;

const numbers = new Intl.NumberFormat('en');
export const num = (n) => numbers.format(Number(n));
// figure rounds a measurement to the digits that matter.
export const figure = (n) => num(n.toFixed(n < 10 ? 1 : 0));
export const plural = (n, one, many = `${one}s`) => `${num(n)} ${Number(n) === 1 ? one : many}`;

const two = (n, unit, rest, small) => `${Math.floor(n)} ${unit}${rest ? ` ${rest} ${small}` : ''}`;

export function duration(ms) {
  ms = Math.max(0, Number(ms));
  if (ms < 1000) return `${Math.round(ms)} ms`;
  if (ms < 60_000) return `${(ms / 1000).toFixed(ms < 10_000 ? 2 : 1)} s`;
  if (ms < 3_600_000) return two(ms / 60_000, 'min', Math.floor(ms / 1000) % 60, 's');
  if (ms < 86_400_000) return two(ms / 3_600_000, 'h', Math.floor(ms / 60_000) % 60, 'min');
  return two(ms / 86_400_000, 'd', Math.floor(ms / 3_600_000) % 24, 'h');
}

export function ago(ms) {
  const d = now() - Number(ms);
  if (d < 0) return `in ${duration(-d)}`;
  if (d < 5000) return 'just now';
  if (d < 60_000) return `${Math.floor(d / 1000)} s ago`;
  if (d < 3_600_000) return `${Math.floor(d / 60_000)} min ago`;
  if (d < 86_400_000) return `${Math.floor(d / 3_600_000)} h ago`;
  return `${Math.floor(d / 86_400_000)} d ago`;
}

const clocks = new Intl.DateTimeFormat('en-GB', { hour: '2-digit', minute: '2-digit', second: '2-digit', fractionalSecondDigits: 3, hour12: false });
const days = new Intl.DateTimeFormat('en-CA', { year: 'numeric', month: '2-digit', day: '2-digit' });
export const clock = (ms) => clocks.format(new Date(Number(ms)));
// stamp omits the date if it is today's.
export const stamp = (ms) => full(ms).slice(0, -4).replace(`${days.format(now())} `, '');
export const full = (ms) => `${days.format(new Date(Number(ms)))} ${clock(ms)}`;

// functionName drops the package and the service from the name of a function.
export const functionName = (name) => name.slice(name.lastIndexOf('.') + 1);
export const code = (error) => (error?.code ?? '').replace(/^CODE_/, '');

export const sum = (list) => (list ?? []).reduce((a, b) => a + Number(b), 0);
