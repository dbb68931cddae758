// Shared UI components.
import { h, put, icon } from './dom.js';
import { ago, code, full, stamp } from './format.js';
import { shortId, shortKey } from './keys.js';
import { portal } from './session.js';

const tones = {
  committed: 'good', aborted: 'bad', stuck: 'bad', running: 'info', waiting: 'warn', calling: 'info', prepared: 'info', restarting: 'warn', unknown: '',
  alive: 'good', done: 'good', paused: 'warn', redriven: 'good', redriving: 'warn', discarded: '', delayed: 'info', sleeping: 'info', awaiting: 'info',
};

export function badge(text, tone = tones[text] ?? '') {
  return h('span', { class: `badge ${tone}` }, h('i', { 'aria-hidden': 'true' }), text);
}

export const chip = (text, title) => h('span', { class: 'chip', title }, text);

export function when(ms) {
  return h('time', { 'data-ago': ms, datetime: new Date(Number(ms)).toISOString(), title: full(ms) }, ago(ms));
}
export const at = (ms) => h('time', { class: 'mono', datetime: new Date(Number(ms)).toISOString(), title: full(ms) }, stamp(ms));

// ident shows an ID with a copy button.
export function ident(id, { short = false, href } = {}) {
  const text = short ? shortId(id) : id;
  return h('span', { class: 'ident' }, href ? h('a', { href, class: 'mono', title: id }, text) : h('span', { class: 'mono', title: id }, text), copyButton(id));
}

export function copyButton(text, label = 'Copy') {
  const b = h('button', {
    type: 'button', class: 'ghost tiny', 'aria-label': `${label} ${text.length < 60 ? text : ''}`.trim(), title: label,
    onclick: async (e) => {
      e.preventDefault(); e.stopPropagation();
      try { await navigator.clipboard.writeText(text); put(b, icon('check', 14)); toast('Copied'); } catch { toast('The browser denied clipboard access', 'bad'); }
      setTimeout(() => put(b, icon('copy', 14)), 1200);
    },
  }, icon('copy', 14));
  return b;
}

export function toast(text, tone = '') {
  const el = h('div', { class: `toast ${tone}` }, text);
  document.getElementById('toasts').append(el);
  setTimeout(() => el.classList.add('gone'), 4200);
  setTimeout(() => el.remove(), 4600);
}

// lastingToast stays until it is closed, for what the user must not miss.
export function lastingToast(text) {
  const dismiss = h('button', { type: 'button', class: 'ghost tiny', 'aria-label': 'Close', onclick: () => el.remove() }, icon('cross', 14));
  const el = h('div', { class: 'toast bad', role: 'alert' }, text, dismiss);
  document.getElementById('toasts').append(el);
}

export function empty(iconName, title, text, ...more) {
  return h('div', { class: 'empty' }, icon(iconName, 30), h('h3', null, title), text ? h('p', null, text) : null, more);
}

export function failure(err, retry) {
  const away = err.status === 0 || err.status === 503 || err.status === 504;
  return h('div', { class: 'empty bad', role: 'alert' }, icon('warning', 30),
    h('h3', null, away ? 'Temporarily unavailable' : err.status === 404 ? 'Not found' : err.status === 403 ? 'Permission denied' : err.status === 400 ? 'Invalid request' : 'Request failed'),
    h('p', null, err.message), retry ? h('button', { type: 'button', onclick: retry }, icon('retry'), 'Try again') : null);
}

export function loading(rows = 2) {
  return h('div', { class: 'loading', 'aria-busy': 'true', 'aria-label': 'Loading' }, Array.from({ length: rows }, () => h('div', { class: 'skeleton' })));
}

export function callout(tone, title, ...body) {
  return h('div', { class: `callout ${tone}`, role: tone === 'bad' ? 'alert' : 'note' }, icon({ good: 'check', info: 'help', '': 'help' }[tone] ?? 'warning', 18),
    h('div', null, h('strong', null, title), body.length ? h('div', null, body) : null));
}

export const note = (text) => h('p', { class: 'note' }, text);
export const back = (href, text) => h('a', { class: 'back', href }, icon('back', 15), text);
export const meter = (share) => h('span', { class: 'meter' }, h('i', { style: { width: `${100 * Math.min(share, 1)}%` } }));

export function errorCallout(error, title = code(error).replaceAll('_', ' ').toLowerCase()) {
  const details = Object.entries(error.details ?? {});
  return callout('bad', title, h('p', null, error.message),
    details.length ? h('p', { class: 'muted small mono' }, details.map(([k, v]) => `${k}=${v}`).join('  ')) : null);
}

export function facts(...pairs) {
  return h('dl', { class: 'facts' }, pairs.filter(Boolean).map(([name, value]) => h('div', null, h('dt', null, name), h('dd', null, value))));
}

export function card(title, { actions, flush, id } = {}, ...body) {
  return h('section', { class: `card${flush ? ' flush' : ''}`, id }, title ? h('header', null, h('h2', null, title), actions && h('div', { class: 'actions' }, actions)) : null, h('div', { class: 'body' }, body));
}

export const td = (content, className) => h('td', { class: className }, content);

// table aligns and hides each heading like the first cell below it.
export function table(label, head, rows) {
  const classOf = (i) => ['num', 'wide-only'].filter((name) => rows[0]?.cells[i].classList.contains(name)).join(' ');
  return h('div', { class: 'scrollx' }, h('table', { 'aria-label': label },
    h('thead', null, h('tr', null, head.map((text, i) => h('th', { scope: 'col', class: classOf(i) }, text)))),
    h('tbody', null, rows)));
}

export function pageHead(title, sub, ...actions) {
  return h('header', { class: 'page-head' }, h('div', null, h('h1', { tabindex: '-1' }, title), sub ? h('div', { class: 'sub' }, sub) : null), h('div', { class: 'actions' }, actions));
}

export function field(label, input) {
  return h('label', { class: 'field' }, h('span', null, label), input);
}

export function select(label, options, value, onchange) {
  const el = h('select', { 'aria-label': label, onchange: () => onchange(el.value) }, options.map(([v, text]) => h('option', { value: v }, text)));
  el.value = value;
  return el;
}

// tree shows decoded data as a collapsible tree.
export function tree(value, depth = 0) {
  if (value === null || value === undefined) return h('span', { class: 'j-null' }, 'nothing');
  if (Array.isArray(value)) {
    if (!value.length) return h('span', { class: 'j-null' }, '[ ]');
    return fold(`[${value.length}]`, depth, value.map((v, i) => row(String(i), v, depth)));
  }
  if (typeof value === 'object') {
    const names = Object.keys(value);
    if (!names.length) return h('span', { class: 'j-null' }, '{ }');
    return fold(`{${names.length}}`, depth, names.map((n) => row(n, value[n], depth)));
  }
  if (typeof value === 'string') return h('span', { class: 'j-text' }, value === '' ? '""' : value);
  return h('span', { class: 'j-value' }, String(value));
}
function row(name, value, depth) { return h('div', { class: 'j-row' }, h('span', { class: 'j-name' }, name), tree(value, depth + 1)); }
function fold(label, depth, rows) {
  if (depth === 0) return h('div', { class: 'tree' }, rows);
  return h('details', { open: depth < 4 && rows.length < 30, class: 'j-fold' }, h('summary', null, label), rows);
}

export function tabs(label, list, current, href) {
  return h('nav', { class: 'tabs', 'aria-label': label }, list.map(([id, text]) => h('a', { href: href(id), 'aria-current': id === current ? 'page' : null }, text)));
}

export const instanceHref = (concern, key) => `#/instances/${encodeURIComponent(concern)}/${encodeURIComponent(key)}`;
export const instanceLink = (concern, key, { short } = {}) => h('a', { href: instanceHref(concern, key), class: 'inst', title: `${concern} ${key}` }, h('small', null, concern), h('span', { class: 'mono' }, short ? shortKey(concern, key) : key));
