// Paged search of ended transactions.
import { h, put, icon } from '../dom.js';
import { get } from '../api.js';
import { code, duration, full, functionName, plural, stamp } from '../format.js';
import { badge, empty, failure, field, instanceLink, loading, pageHead, select, table } from '../ui.js';
import { portal } from '../session.js';

const states = [['', 'Any outcome'], ['committed', 'Committed'], ['aborted', 'Aborted'], ['stuck', 'Stuck']];
const ages = [['', 'Any time'], ['1', 'Last hour'], ['24', 'Last 24 hours'], ['48', 'Since yesterday'], ['168', 'Last 7 days']];
const names = ['key', 'text', 'concern', 'request', 'function', 'command', 'state', 'error', 'caller', 'longer', 'hours', 'until'];

export function history(root, r) {
  const wish = Object.fromEntries(names.map((n) => [n, r.query.get(n) ?? '']));
  const box = (name, label, props) => field(label, h('input', { name, value: wish[name], 'aria-label': label, oninput: (e) => { wish[name] = e.target.value.trim(); }, ...props }));
  const choice = (name, label, options) => field(label, select(label, options, wish[name], (v) => { wish[name] = v; }));
  const found = h('div', null);
  const controller = new AbortController();
  let at = -1;

  put(root, pageHead('History', 'Ended transactions, newest first.'),
    h('form', { class: 'filters search-form', role: 'search', onsubmit: (e) => { e.preventDefault(); const q = new URLSearchParams(names.filter((n) => wish[n]).map((n) => [n, wish[n]])); const to = `#/history${q.size ? `?${q}` : ''}`; if (location.hash === to) search(); else location.hash = to; } },
      box('key', 'Name, key or id', { type: 'search', 'data-search': true, class: 'wide' }), box('text', 'About', { type: 'search', placeholder: 'sword' }), choice('hours', 'Ended', ages),
      box('until', 'Before', { type: 'datetime-local' }), choice('state', 'Outcome', states), box('error', 'Words in the error', { type: 'search' }),
      choice('concern', 'Concern', [['', 'Any Concern'], ...portal.concerns.map((c) => [c, c])]), box('request', 'Request', { type: 'search', placeholder: 'Trade' }), box('function', 'Function', { type: 'search' }), box('command', 'Command', { type: 'search' }),
      box('caller', 'Caller', { type: 'search' }), box('longer', 'Took longer than, ms', { type: 'number', min: 0 }), h('button', { type: 'submit', class: 'primary' }, icon('search'), 'Search')),
    found);

  const query = () => ({
    key: wish.key, text: wish.text, concern: wish.concern, request: wish.request, function: wish.function, command: wish.command, states: wish.state, error: wish.error, caller: wish.caller, longer_than_ms: wish.longer,
    since_ms: wish.hours && Date.now() - wish.hours * 3_600_000, until_ms: wish.until && new Date(wish.until).getTime(), page_size: 50,
  });

  async function search(token = '', before = []) {
    if (!token) put(found, loading());
    try {
      const res = await get('/v1/platform/transactions:search', { ...query(), page_token: token }, { signal: controller.signal });
      const all = [...before, ...res.transactions];
      const other = res.instances.filter((i) => i.key !== wish.key);
      put(found, other.length ? h('p', { class: 'muted' }, `${wish.key} matches `, other.map((i, n) => [n ? ', ' : '', instanceLink(i.concern, i.key)])) : null,
        all.length ? h('section', { class: 'card flush' }, table('Transactions that have ended', ['Ended', 'Outcome', 'Request', 'Instances', 'Caller', { text: 'Took', class: 'num' }, 'Transaction'], all.map(row)))
          : empty('search', 'Nothing matches', 'No ended transaction matches the search.'),
        res.next_page_token ? h('button', { type: 'button', class: 'more', onclick: () => search(res.next_page_token, all) }, 'Show more') : all.length ? h('p', { class: 'muted small' }, plural(all.length, 'transaction')) : null);
    } catch (err) { if (err.name !== 'AbortError') put(found, failure(err, () => search())); }
  }
  search();

  const rows = () => [...root.querySelectorAll('tbody tr')];
  const move = (by) => { const l = rows(); if (!l.length) return; at = Math.max(0, Math.min(l.length - 1, at + by)); l.forEach((el, i) => el.classList.toggle('chosen', i === at)); l[at].scrollIntoView({ block: 'nearest' }); };
  return { leave: () => controller.abort(), keys: { j: () => move(1), k: () => move(-1), Enter: () => rows()[at]?.click(), r: () => search() } };
}

function row(t) {
  const touched = new Map(t.steps.map((s) => [`${s.concern} ${s.key}`, s]));
  const href = `#/transactions/${t.txn_id}`;
  return h('tr', { onclick: (e) => { if (!e.target.closest('a,button') && !String(getSelection())) location.hash = href; } },
    h('td', { class: 'mono', title: full(t.ended_ms) }, stamp(t.ended_ms)), h('td', null, badge(t.state)),
    h('td', { title: t.function || null }, t.request || functionName(t.function) || [...new Set(t.steps.map((s) => s.command))].join(' · '),
      t.original_txn_id ? [' ', h('span', { class: 'chip', title: `Repeated the idempotency key of ${t.original_txn_id} and had no effect of its own` }, 'repeat')] : null,
      t.error ? h('div', { class: 'err', title: code(t.error) }, t.error.message) : null),
    h('td', { class: 'touched' }, [...touched.values()].slice(0, 4).map((s) => instanceLink(s.concern, s.key, { short: true })), touched.size > 4 ? ` and ${touched.size - 4} more` : null),
    h('td', null, t.caller || '—'), h('td', { class: 'num mono' }, duration(t.ended_ms - t.submitted_ms)), h('td', null, h('a', { class: 'mono id', href, title: t.txn_id }, h('bdi', null, t.txn_id))));
}
