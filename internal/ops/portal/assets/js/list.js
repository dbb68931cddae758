// The parts of a page with a list: filters that live in the URL, and rows that open by click or keyboard.
import { h, put, icon } from './dom.js';
import { select } from './ui.js';

// href returns the address of a page, with the parameters that are not empty.
export function href(page, params) {
  const query = new URLSearchParams(Object.entries(params).filter(([, value]) => value));
  return `#/${page}${query.size ? `?${query}` : ''}`;
}

// term returns a term for the search of transactions. The quotes keep a value from being read as further terms.
export const term = (name, value) => `${name}:"${value.replaceAll('"', '""')}"`;

// filters returns a form that opens the page of route r again, with the values of its controls.
export function filters(r, ...controls) {
  const onsubmit = (e) => {
    e.preventDefault();
    const values = [...new FormData(e.target)].map(([name, value]) => [name, value.trim()]);
    const kept = Object.entries(r.query).filter(([name]) => !name.startsWith('page')); // another filter has other pages
    location.hash = href([r.name, ...r.parts].join('/'), Object.fromEntries([...kept, ...values]));
  };
  return h('form', { class: 'filters', role: 'search', onsubmit }, controls, h('button', { type: 'submit', hidden: true }));
}

export function searchBox(r, name, label) {
  return h('div', { class: 'searchbox' }, icon('search', 15), h('input', {
    type: 'search', name, value: r.query[name] ?? '', placeholder: label, 'aria-label': label, spellcheck: 'false', autocapitalize: 'off',
  }));
}

// choice returns a filter with the options [value, text]. The value in the URL applies, so it is always among them.
export function choice(r, name, label, options) {
  const value = r.query[name] ?? '';
  const all = options.some(([v]) => v === value) ? options : [...options, [value, value]];
  const el = select(label, all, value, () => el.form.requestSubmit());
  el.name = name;
  return el;
}
export const anyOf = (what, names) => [['', `Any ${what}`], ...names.map((name) => [name, name])];

// live is false while the user has stopped the lists from moving.
export let live = true;
export function liveButton() {
  const el = h('button', { type: 'button', id: 'live', title: 'Space', onclick: () => { live = !live; draw(); } });
  function draw() {
    el.setAttribute('aria-pressed', String(live));
    return put(el, icon(live ? 'pause' : 'play'), live ? 'Live' : 'Stopped');
  }
  return draw();
}

// chosen is the ID of the row that the keyboard has chosen. It outlasts redraws and visits to other pages.
let chosen;

// row returns a table row that can be opened. By default, its ID is the address to open.
export function row(id, cells, open = () => { location.hash = id; }) {
  const onclick = (e) => { if (!e.target.closest('a, button, input') && !String(getSelection())) open(); };
  return h('tr', { 'data-row': id, class: id === chosen ? 'chosen' : null, tabindex: '-1', onclick }, cells);
}

export function moveChoice(by) {
  const rows = [...document.querySelectorAll('[data-row]')];
  const at = rows.findIndex((el) => el.classList.contains('chosen'));
  const next = rows[Math.max(0, at + by)];
  if (!next) return;
  for (const el of rows) el.classList.toggle('chosen', el === next);
  chosen = next.dataset.row;
  next.focus();
}
