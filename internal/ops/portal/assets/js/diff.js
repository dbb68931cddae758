// The table that compares two states.
import { h } from './dom.js';

export const maskText = '(masked)';
export const hasMask = (value) => JSON.stringify(value ?? null).includes(`"${maskText}"`);

function leafText(value) {
  if (value === '') return '""';
  if (value === null || typeof value !== 'object') return String(value);
  return Array.isArray(value) ? '[ ]' : '{ }';
}

// leaves flattens a tree to path → text.
function leaves(value, path = '', out = new Map()) {
  if (value !== null && typeof value === 'object' && Object.keys(value).length) {
    for (const [name, inner] of Object.entries(value)) leaves(inner, path ? `${path}.${name}` : name, out);
  } else if (path) {
    out.set(path, leafText(value));
  }
  return out;
}

const cell = (text, tone) => h('td', { class: `mono ${text === undefined ? '' : tone}` },
  text ?? h('span', { class: 'j-null', title: 'not set' }, '—'));

// diff shows the changed fields, and the unchanged ones on request. unknown means that the earlier state was not found.
//
// All masks look alike, so only the server can compare them, and changedMasks is its result. Without that, no masked
// value is called unchanged.
export function diff(before, after, { labels = ['before', 'after'], unknown = false, quiet = false, changedMasks } = {}) {
  const [earlier, later] = [leaves(before), leaves(after)];
  const changedRows = [];
  const sameRows = [];
  for (const path of [...new Set([...earlier.keys(), ...later.keys()])].sort()) {
    const was = unknown ? undefined : earlier.get(path);
    let is = later.get(path);
    if (was === maskText && is === maskText) {
      if (!changedMasks) is = '(masked, may have changed)';
      else if (changedMasks.includes(path)) is = '(masked, changed)';
    }
    const changed = was !== is && !unknown;
    (changed ? changedRows : sameRows).push(h('tr', { class: changed ? 'changed' : '' },
      h('th', { scope: 'row', class: 'mono' }, path), cell(was, changed ? 'was' : ''), cell(is, changed ? 'is' : '')));
  }
  const body = h('tbody', null, changedRows);
  const head = h('thead', null, h('tr', null, ['Field', ...labels].map((label) => h('th', { scope: 'col' }, label))));
  const table = h('div', { class: 'scrollx' }, h('table', { class: 'diff', 'aria-label': labels.join(' and ') }, head, body));
  if (!sameRows.length || quiet) return changedRows.length ? table : null;
  if (!changedRows.length) {
    body.append(...sameRows);
    return table;
  }
  const showAll = () => {
    body.append(...sameRows);
    more.remove();
  };
  const more = h('button', { type: 'button', class: 'ghost small', onclick: showAll }, `Show ${sameRows.length} that did not change`);
  return h('div', null, table, more);
}
