// How keys and IDs are displayed, and how any displayed form leads back to the real one.
import { ApiError } from './api.js';
import { portal } from './session.js';

const separator = ' / ';
const maxRemembered = 20_000;

// meanings maps each displayed text that is not the real key or ID to the set of real ones that it has stood for.
const meanings = new Map();

function display(text, real) {
  if (text === real) return text;
  if (meanings.size >= maxRemembered) meanings.delete(meanings.keys().next().value);
  meanings.set(text, (meanings.get(text) ?? new Set()).add(real));
  return text;
}

// keyParts splits a key that txn.JoinKey has made of n parts. Any other key is returned as one part.
export function keyParts(key, n) {
  const parts = key.split('/');
  return n > 1 && parts.length === n ? parts.map((part) => part.replace(/%2F|%25/g, decodeURIComponent)) : [key];
}
const partsOf = (concern, key) => keyParts(key, portal.forms[concern]?.key_parts.length);

// shorten keeps the end of a long key, or part of a key, because that is where keys differ.
export const shorten = (text, most = 20) => display(text.length > most ? `…${text.slice(8 - most)}` : text, text);

// shortId keeps the end of an ID, because the start is a timestamp that concurrent transactions share.
export const shortId = (id = '') => (/^[0-9a-f-]+$/.test(id) ? shorten(id, 20) : id);

export const longKey = (concern, key) => display(partsOf(concern, key).join(separator), key);
export const shortKey = (concern, key) => display(partsOf(concern, key).map((part) => shorten(part)).join(separator), key);

// recall returns what a displayed text has stood for, or the text itself. The ellipsis may be typed as dots, or left out
// before the end of an ID.
function recall(text) {
  const displayed = text.replace(/^\.{3}|^(?=[0-9a-f]{12}$)/, '…');
  const real = [...meanings.get(displayed) ?? []];
  if (real.length === 1) return real[0];
  if (!text.startsWith('…')) return text;
  const problem = real.length ? 'stands for several keys or IDs' : 'is only the end of a key or an ID, which this tab has not shown';
  throw new ApiError(400, { message: `${text} ${problem}. Copy it from the page that shows it, which copies all of it.` });
}

// inFull returns the key or ID that a user means. concern may be undefined.
export function inFull(text, concern) {
  if (!text) return text;
  const parts = text.split(separator);
  const isComposite = parts.length > 1 && parts.length === portal.forms[concern]?.key_parts.length;
  return isComposite ? parts.map((part) => recall(part).replace(/[%/]/g, encodeURIComponent)).join('/') : recall(text);
}

// copyInFull handles the event "copy". A shortened key or ID would be of no use to a colleague or on the command line.
export function copyInFull(event) {
  const real = meanings.get(String(getSelection()).trim());
  if (real?.size !== 1) return;
  event.clipboardData.setData('text/plain', [...real][0]);
  event.preventDefault();
}
