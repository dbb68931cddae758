// Instances: lookup by key, filtered lists and recent activity.
import { h, put, icon } from '../dom.js';
import { get, segment } from '../api.js';
import { full, plural } from '../format.js';
import { badge, callout, card, diff, empty, facts, failure, field, ident, instanceHref, instanceLink, loading, pageHead, select, stale, table, tabs, tree, when } from '../ui.js';
import { portal } from '../session.js';
import { poll } from '../poll.js';

export function instances(root, r) {
  const [concern, key, tab = 'state'] = r.parts;
  if (concern && key !== undefined) return one(root, concern, key, tab);
  return r.query.get('concern') ? list(root, r.query) : search(root);
}

const past = (concern, key) => h('a', { href: `#/history?${new URLSearchParams({ concern, key })}` }, icon('clock', 14), ' Its transactions');

function finder(concern, key) {
  const which = select('Concern', portal.concerns.map((c) => [c, c]), concern || portal.concerns[0], () => {});
  const what = h('input', { type: 'search', 'data-search': true, placeholder: 'Key', 'aria-label': 'Key', value: key ?? '', class: 'mono' });
  return h('form', { class: 'finder', role: 'search', onsubmit: (e) => { e.preventDefault(); if (what.value.trim()) location.hash = instanceHref(which.value, what.value.trim()); } },
    which, h('div', { class: 'searchbox' }, icon('search', 15), what), h('button', { type: 'submit', class: 'primary' }, 'Show'));
}

const listHref = (wish) => `#/instances?${new URLSearchParams(Object.entries(wish).filter(([, v]) => v))}`;

// lister returns the form for a list's filter and order, which are kept in the URL.
function lister(wish) {
  const box = (name, label, placeholder) => field(label, h('input', { name, value: wish[name] ?? '', type: 'search', class: 'wide mono', 'aria-label': label, placeholder, spellcheck: 'false', autocapitalize: 'off', oninput: (e) => { wish[name] = e.target.value.trim(); } }));
  return h('form', { class: 'filters search-form', onsubmit: (e) => { e.preventDefault(); location.hash = listHref(wish); } },
    field('Concern', select('Concern of the list', portal.concerns.map((c) => [c, c]), wish.concern, (v) => { wish.concern = v; })),
    box('filter', 'Filter', 'name = "Bro*" AND level >= 10'), box('order_by', 'Order', 'level desc, name'), h('button', { type: 'submit' }, icon('search'), 'List'));
}

// scalars returns an instance's scalar fields by path. These are the fields that a list can sort
// by.
function scalars(v, at = '', out = {}) {
  for (const [name, x] of Object.entries(v ?? {})) {
    if (x && typeof x === 'object') { if (!Array.isArray(x) && !at) scalars(x, `${name}.`, out); } else out[at + name] = x;
  }
  return out;
}

function list(root, query) {
  const wish = Object.fromEntries(['concern', 'filter', 'order_by'].map((n) => [n, query.get(n) ?? '']));
  const asked = { ...wish }, found = h('div', null), controller = new AbortController();
  let at = -1;
  put(root, h('a', { class: 'back', href: '#/instances' }, icon('back', 15), 'Instances'), pageHead(['List of ', h('span', { class: 'mono' }, asked.concern)], 'From the primary database, which typically lags by about 200 ms.'), lister(wish), found);
  const heading = (path) => {
    const now = asked.order_by === path ? 'ascending' : asked.order_by === `${path} desc` ? 'descending' : null;
    return { text: h('a', { href: listHref({ ...asked, order_by: now === 'ascending' ? `${path} desc` : path }), title: `Sort by ${path}` }, path, now ? (now === 'ascending' ? ' ↑' : ' ↓') : null) };
  };
  async function turn(token = '', before = []) {
    if (!token) put(found, loading());
    try {
      const { concern, ...rest } = asked;
      const res = await get(`/v1/platform/instances/${segment(concern)}`, { ...rest, page_token: token }, { signal: controller.signal });
      const all = [...before, ...res.instances], rows = all.map((i) => scalars(i.instance));
      const paths = [...new Set(rows.flatMap(Object.keys))].filter((p) => rows.some((v, i) => v[p] !== all[i].key)).slice(0, 6);
      put(found, res.missing_sql_index ? callout('warn', 'This list scans most of a large table', h('p', null, 'It needs an index: '), h('code', null, res.missing_sql_index)) : null,
        all.length ? h('section', { class: 'card flush' }, table(`Instances of ${concern}`, [{ text: h('a', { href: listHref({ ...asked, order_by: '' }), title: 'Sort by key' }, 'Key') }, ...paths.map(heading), { text: 'Version', class: 'num' }],
          all.map((i, n) => h('tr', { onclick: (e) => { if (!e.target.closest('a') && !String(getSelection())) location.hash = instanceHref(concern, i.key); } },
            h('td', null, h('a', { class: 'mono', href: instanceHref(concern, i.key) }, i.key)), paths.map((p) => h('td', null, String(rows[n][p] ?? ''))), h('td', { class: 'num mono' }, i.version)))))
          : empty('instances', 'Nothing matches', asked.filter ? `No ${concern} matches the filter.` : `There is no ${concern}.`),
        res.next_page_token ? h('button', { type: 'button', class: 'more', onclick: () => turn(res.next_page_token, all) }, 'Show more') : all.length ? h('p', { class: 'muted small' }, plural(all.length, 'instance')) : null);
    } catch (err) {
      if (err.name === 'AbortError') return;
      put(found, err.status === 400 || err.status === 403 ? h('div', { role: 'alert' }, callout('bad', 'Invalid list query', h('p', null, err.message))) : failure(err, () => turn()));
    }
  }
  turn();
  const rows = () => [...root.querySelectorAll('tbody tr')];
  const move = (by) => { const l = rows(); if (!l.length) return; at = Math.max(0, Math.min(l.length - 1, at + by)); l.forEach((el, i) => el.classList.toggle('chosen', i === at)); l[at].scrollIntoView({ block: 'nearest' }); };
  return { leave: () => controller.abort(), keys: { j: () => move(1), k: () => move(-1), Enter: () => rows()[at]?.click(), Escape: () => { location.hash = '#/instances'; }, r: () => turn() } };
}

function search(root) {
  const recent = h('div', null, loading());
  put(root, pageHead('Instances', 'The committed state, write intent, locks, waiters and database rows of an instance.'), finder(), lister({ concern: portal.concerns[0] }), recent);
  let at = -1;
  const turn = poll(4000, async (signal) => {
    try {
      const res = await get('/v1/platform/transactions:search', { page_size: 200 }, { signal });
      const seen = new Map();
      for (const t of res.transactions) for (const s of t.steps) {
        const id = `${s.concern}\n${s.key}`;
        const old = seen.get(id);
        if (old) old.n++; else seen.set(id, { ...s, n: 1, t });
      }
      const found = [...seen.values()].slice(0, 40);
      put(recent, found.length ? card('Recently used', { flush: true }, table('Recently used instances', ['Instance', 'Last command', 'Transaction', { text: 'When', class: 'num' }],
        found.map((s, i) => h('tr', { class: i === at ? 'chosen' : '', onclick: (e) => { if (!e.target.closest('a,button')) location.hash = instanceHref(s.concern, s.key); } },
          h('td', null, instanceLink(s.concern, s.key)), h('td', null, s.command), h('td', null, badge(s.t.state), ' ', h('a', { class: 'mono', href: `#/transactions/${s.t.txn_id}` }, s.t.txn_id.slice(-12))), h('td', { class: 'num muted' }, when(s.t.submitted_ms))))))
        : empty('instances', 'No recent activity', 'Look up an instance by its key.'));
    } catch (err) { if (err.name === 'AbortError') throw err; put(recent, failure(err, () => turn.now())); }
  });
  const rows = () => [...root.querySelectorAll('tbody tr')];
  const move = (by) => { const l = rows(); if (!l.length) return; at = Math.max(0, Math.min(l.length - 1, at + by)); l.forEach((el, i) => el.classList.toggle('chosen', i === at)); l[at].scrollIntoView({ block: 'nearest' }); };
  return { leave: () => turn.stop(), keys: { j: () => move(1), k: () => move(-1), Enter: () => rows()[at]?.click(), r: () => turn.now() } };
}

function one(root, concern, key, tab) {
  const content = h('div', null, loading());
  put(root, h('a', { class: 'back', href: '#/instances' }, icon('back', 15), 'Instances'), finder(concern, key), content);
  const href = (t) => `${instanceHref(concern, key)}/${t}`;
  const path = `/v1/platform/instances/${segment(concern)}/${segment(key)}`;
  let drawn = '', read = 0;
  const turn = poll(tab === 'history' ? 5000 : 3000, async (signal) => {
    try {
      const v = tab === 'history' ? await get(`${path}/history`, { page_size: 200 }, { signal }) : await get(path, {}, { signal });
      read = Date.now();
      stale(content);
      const now = JSON.stringify(v), once = tab === 'history'; // the history is expensive, so refresh it only on request
      if (now === drawn) return once;
      drawn = now;
      put(content, pageHead([h('span', { class: 'muted' }, concern), ' ', h('span', { class: 'mono' }, key)], past(concern, key)), tabs('Instance', [['state', 'State'], ['history', 'History']], tab, href), tab === 'history' ? history(v) : state(v));
      return once;
    } catch (err) {
      if (err.name === 'AbortError') throw err;
      if (drawn && (err.status === 0 || err.status === 503)) return void stale(content, err, read);
      drawn = '';
      put(content, pageHead([h('span', { class: 'muted' }, concern), ' ', h('span', { class: 'mono' }, key)]), tabs('Instance', [['state', 'State'], ['history', 'History']], tab, href), failure(err, () => turn.now()));
    }
  });
  return { leave: () => turn.stop(), keys: { Escape: () => { location.hash = '#/instances'; }, r: () => turn.now() } };
}

const value = (v) => (v && typeof v === 'object' && 'value' in v ? v.value : v);

function state(v) {
  const held = v.holders.find((w) => w.intent);
  return h('div', null,
    facts(['Version', v.version], ['Partition', String(v.partition)], ['Last change', v.txn_id ? ident(v.txn_id, { short: true, href: `#/transactions/${v.txn_id}` }) : h('a', { href: `${instanceHref(v.concern, v.key)}/history` }, 'see the history')],
      Number(v.offset) >= 0 ? ['Offset', h('span', { class: 'mono' }, v.offset)] : null, ['Read from', v.source === 'feed' ? 'change feed' : v.source || 'nowhere']),
    h('div', { class: 'cols' },
      card('Committed', {}, v.committed ? tree(value(v.committed)) : h('p', { class: 'muted' }, 'It does not exist.')),
      card('Write intent', {}, held ? h('div', null, h('p', { class: 'small' }, badge('prepared'), ' ', h('a', { class: 'mono', href: `#/transactions/${held.txn_id}` }, held.txn_id.slice(-12)), ` since `, when(held.submitted_ms)), diff(value(v.committed), value(held.intent), { labels: ['committed', 'intent'] }))
        : h('p', { class: 'muted' }, 'No transaction has an uncommitted change.'))),
    card('Locks and waiters', { flush: v.holders.length + v.queue.length > 0 }, v.holders.length + v.queue.length ? table('Locks and waiters', ['State', 'Transaction', 'Access', 'Function', { text: 'Attempt', class: 'num' }, { text: 'Since', class: 'num' }],
      [...v.holders, ...v.queue].map((w) => h('tr', null, h('td', null, badge(w.state)), h('td', null, h('a', { class: 'mono', href: `#/transactions/${w.txn_id}` }, w.txn_id)), h('td', null, w.access || '—'), h('td', null, w.function || '—'), h('td', { class: 'num' }, w.attempt), h('td', { class: 'num muted' }, when(w.submitted_ms)))))
      : h('p', { class: 'muted' }, 'The instance has no locks or waiters.')),
    card('In the databases', {}, v.databases.length ? v.databases.map((d) => h('div', { class: 'database' },
      h('div', { class: 'visit-head' }, icon('storage', 17), h('b', null, d.target), d.error ? badge('query failed', 'warn') : d.differs.length ? badge(Number(d.version) < Number(v.version) ? 'behind' : 'differs', 'warn') : v.source === 'feed' ? badge('equal', 'good') : badge('not checked'), h('span', { class: 'muted small' }, Number(d.version) ? `version ${d.version}` : 'no row')),
      d.error ? h('p', { class: 'muted' }, d.error) : d.differs.length ? diff(value(v.committed), value(d.row), { labels: ['committed', d.target] }) : null)) : h('p', { class: 'muted' }, 'There is no storage target.')));
}

function history(hist) {
  if (!hist.changes.length) return empty('clock', 'No changes in the change feed', 'The instance has never changed, or its changes have expired.');
  return h('div', null, hist.incomplete ? callout('', 'Older changes are not shown', 'Only the newest part of the feed was read. The command "instance history" reads all of it.') : null,
    h('ol', { class: 'changes' }, hist.changes.map((c, i) => {
      const before = hist.changes[i + 1];
      const made = !before || before.deleted;
      return h('li', null, h('div', { class: 'visit-head' }, badge(c.deleted ? 'deleted' : made && Number(c.version) === 1 ? 'created' : `version ${c.version}`, c.deleted ? 'bad' : made && Number(c.version) === 1 ? 'good' : 'info'),
        h('a', { class: 'mono', href: `#/transactions/${c.txn_id}` }, c.txn_id), h('div', { class: 'spring' }), h('span', { class: 'muted small', title: full(c.time_ms) }, when(c.time_ms), ` · offset ${c.offset}`)),
      c.deleted ? null : made ? tree(value(c.instance)) : diff(value(before.instance), value(c.instance), { labels: ['before', 'after'] }));
    })), h('p', { class: 'muted small' }, plural(hist.changes.length, 'change')));
}
