// The application shell: navigation, keyboard shortcuts, theme and sign-in.
import { h, put, icon } from './dom.js';
import { setToken, token } from './api.js';
import * as session from './session.js';
import { back, failure, loading } from './ui.js';
import { close as closeDialog, dialog, isOpen } from './dialog.js';
import { ago } from './format.js';
import { copyInFull, inFull } from './keys.js';
import { moveChoice } from './list.js';
import { leave, refresh } from './poll.js';
import { startSampling } from './traffic.js';
import { overview } from './pages/overview.js';
import { transactions } from './pages/transactions.js';
import { transaction } from './pages/transaction.js';
import { instances } from './pages/instances.js';
import { cluster } from './pages/cluster.js';
import { flows } from './pages/flows.js';
import { deadLetters } from './pages/dead-letters.js';
import { platform } from './pages/platform.js';
import { messages } from './pages/messages.js';

// Each page has a name, a title, a shortcut, and a function that returns its content for a route.
const nav = [
  ['overview', 'Overview', 'o', overview],
  ['transactions', 'Transactions', 't', (r) => (r.parts[0] ? transaction(inFull(r.parts[0])) : transactions(r))],
  ['instances', 'Instances', 'i', instances],
  ['dead-letters', 'Dead letters', 'e', deadLetters],
  ['flows', 'Flows', 'f', flows],
  ['cluster', 'Cluster', 'c', cluster],
  ['platform', 'Platform', 'p', platform],
  ['messages', 'Messages', 'm', messages],
];
const app = document.getElementById('app');
let main, links = {};
// searches holds the last address of each list, so that going back from an item keeps the filters.
const searches = {};

// route parses a location of the form #/page/part/…?query.
function route() {
  const [path, query] = (location.hash.replace(/^#\/?/, '') || 'overview').split('?');
  const parts = path.split('/').map(decodeURIComponent);
  return { name: parts[0], parts: parts.slice(1), query: Object.fromEntries(new URLSearchParams(query)) };
}

// shown is the address of the page on the screen. It lags behind location.hash until the browser fires hashchange.
let shown;
function follow() {
  if (main?.isConnected && shown !== location.hash) show();
}

function noteAddress() {
  shown = location.hash;
  const r = route();
  if (!r.parts.length) searches[r.name] = location.hash;
}

function show() {
  noteAddress();
  closeDialog();
  leave();
  const r = route();
  const [, title = 'Portal', , page] = nav.find(([name]) => name === r.name) ?? [];
  for (const [name, a] of Object.entries(links)) a.ariaCurrent = name === r.name ? 'page' : null;
  const focused = document.activeElement.closest('select')?.name; // arrow keys change a filter at each step
  put(main, h('div', { class: `page ${r.name}` },
    r.parts.length && ['transactions', 'instances', 'dead-letters'].includes(r.name) ? back(searches[r.name] ?? `#/${r.name}`, title) : null,
    content(page, r)));
  main.scrollTop = 0;
  document.title = `${title} · ${session.portal.platform} ${session.portal.environment}`;
  if (focused) main.querySelector(`[name=${focused}]`)?.focus();
  if (seeking) { seeking = false; search(); }
}

function content(page, r) {
  if (!page) return failure({ status: 404, message: `There is no page "${r.name}".` });
  try {
    return page(r);
  } catch (err) {
    if (err.status === undefined) throw err;
    return failure(err); // the address has a key or an ID that cannot be completed
  }
}

// Use the system theme unless the user has chosen one.
const themes = [['system', 'System default', 'system'], ['light', 'Light', 'sun'], ['dark', 'Dark', 'moon']];
const theme = () => document.documentElement.dataset.theme ?? 'system';
function setTheme(name) {
  if (name === 'system') delete document.documentElement.dataset.theme; else document.documentElement.dataset.theme = name;
  try { if (name === 'system') localStorage.removeItem('theme'); else localStorage.setItem('theme', name); } catch { /* for this page only */ }
  drawTheme();
}
const themeBar = h('div', { class: 'theme', role: 'group', 'aria-label': 'Theme' });
function drawTheme() {
  put(themeBar, themes.map(([name, text, sign]) => h('button', { type: 'button', class: 'ghost tiny', 'aria-pressed': theme() === name ? 'true' : 'false', title: text, 'aria-label': text, onclick: () => setTheme(name) }, icon(sign, 15))));
}

function frame() {
  const p = session.portal;
  links = {};
  drawTheme();
  main = h('main', { id: 'main', tabindex: '-1' });
  put(app, h('a', { class: 'skip', href: '#main', onclick: (e) => { e.preventDefault(); main.focus(); } }, 'Skip to the content'),
    h('aside', null,
      h('a', { class: 'brand', href: '#/overview' }, h('img', { src: '/assets/icon.svg', alt: '', width: '26', height: '26' }), h('span', null, h('b', null, p.application), h('small', null, p.platform === p.application ? p.environment : `${p.platform} · ${p.environment}`))),
      h('nav', { 'aria-label': 'Pages' }, nav.map(([name, text, key]) => (links[name] = h('a', { href: `#/${name}`, title: text }, icon(name === 'dead-letters' ? 'warning' : name, 18), h('span', null, text), h('kbd', { 'aria-hidden': 'true' }, key))))),
      h('div', { class: 'spring' }),
      h('div', { class: 'who', title: p.user }, icon('key', 15), h('span', null, p.role ? [h('b', null, p.user.replace(/^[a-z]+:/, '')), h('small', null, p.role)] : [h('b', null, 'Anonymous'), h('small', null, 'no authentication')]),
        token() ? h('button', { type: 'button', class: 'ghost tiny', title: 'Sign out', 'aria-label': 'Sign out', onclick: () => { setToken(''); location.reload(); } }, icon('cross', 14)) : null),
      h('div', { class: 'foot' }, themeBar, h('div', { class: 'spring' }), h('button', { type: 'button', class: 'ghost tiny', title: 'Keyboard (?)', 'aria-label': 'Keyboard', onclick: help }, icon('help', 16)))),
    main);
}

function signIn(message) {
  const input = h('input', { type: 'password', autocomplete: 'off', id: 'token', placeholder: 'rkcy_… or eyJ…', required: true });
  const problem = h('div', { class: 'problem', role: 'alert' }, message);
  const form = h('form', {
    class: 'signin', onsubmit: async (e) => {
      e.preventDefault();
      setToken(input.value.trim());
      try { await session.load(); start(); } catch (err) { setToken(''); put(problem, err.message); input.select(); }
    },
  }, h('img', { src: '/assets/icon.svg', alt: '', width: '44', height: '44' }), h('h1', null, 'Sign in'), h('p', { class: 'muted' }, 'Enter an API key or a token (JWT). It is stored for this tab only.'),
  h('label', { class: 'field' }, h('span', null, 'Key or token'), input), problem, h('button', { class: 'primary', type: 'submit' }, 'Sign in'));
  leave();
  put(app, form);
  input.focus();
}

function help() {
  const rows = [
    ['j  k', 'next, previous row'], ['Enter', 'open the row'], ['Esc', 'go back, or close the dialog'], ['/', 'search'], ['r', 'refresh'],
    ['g, then a letter', nav.map(([, text, key]) => `${key} ${text}`).join(' · ')], ['Space', 'on Transactions and Messages: pause or resume'], ['d', 'light or dark'], ['?', 'this help'],
  ];
  dialog('Keyboard', h('dl', { class: 'keys' }, rows.map(([k, text]) => h('div', null, h('dt', null, k.split('  ').map((x) => h('kbd', null, x))), h('dd', null, text)))));
}

// search focuses the page's search box. If seeking is set, the next page shown focuses its search box.
let seeking = false;
function search() {
  const box = main.querySelector('[type=search]');
  box?.focus();
  box?.select?.();
  return box;
}

let prefix = 0; // when g was pressed
const click = (selector) => main.querySelector(selector)?.click();
const shortcuts = {
  g: () => { prefix = Date.now(); },
  j: () => moveChoice(1),
  k: () => moveChoice(-1),
  Enter: () => click('.chosen'),
  x: () => click('.chosen input'),
  ' ': () => click('#live'),
  r: refresh,
  d: () => setTheme(isDark() ? 'light' : 'dark'),
  '?': help,
  '/': () => {
    seeking = !search();
    if (seeking) location.hash = '#/transactions';
  },
};

function key(e) {
  if (e.ctrlKey || e.metaKey || e.altKey || !session.portal || !main) return;
  follow(); // a busy browser delivers keys before hashchange, and this one is meant for the new page
  const typing = e.target.matches?.('input, textarea, select');
  if (e.key === 'Escape') {
    if (isOpen()) return; // the dialog closes itself
    if (typing) { e.target.blur(); return; }
    click('.back');
    return;
  }
  if (typing || isOpen()) return;
  const button = e.target.closest?.('button, summary, a');
  if ((e.key === 'Enter' || e.key === ' ') && button) return;
  if (prefix && Date.now() - prefix < 1500) {
    prefix = 0;
    const to = nav.find(([, , k]) => k === e.key);
    if (to) { e.preventDefault(); location.hash = `#/${to[0]}`; return; }
  }
  const arrow = e.target.matches?.('[data-row]') && { ArrowDown: 'j', ArrowUp: 'k' }[e.key];
  const run = shortcuts[arrow || e.key];
  if (run) { e.preventDefault(); run(); }
}
const isDark = () => theme() === 'dark' || theme() === 'system' && matchMedia('(prefers-color-scheme: dark)').matches;

function start() {
  frame();
  startSampling();
  show();
}

setInterval(() => document.querySelectorAll('[data-ago]').forEach((el) => put(el, ago(el.dataset.ago))), 5000);
addEventListener('hashchange', follow);
addEventListener('turned', noteAddress);
addEventListener('copy', copyInFull);
addEventListener('keydown', key);
addEventListener('signin', () => { if (main?.isConnected) { setToken(''); signIn('Your key or token is no longer valid.'); } });

async function begin() {
  put(app, h('div', { class: 'begin' }, loading(3)));
  try {
    await session.load();
    start();
  } catch (err) {
    if (err.status === 401) { setToken(''); signIn(''); return; }
    put(app, h('div', { class: 'begin' }, failure(err, begin)));
    if (err.status === 0 || err.status === 503) setTimeout(() => { if (!session.portal) begin(); }, 3000);
  }
}
begin();
