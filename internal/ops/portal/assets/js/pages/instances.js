// The application's data: a table for each Concern, and the state and history of one instance.
import { h, icon } from '../dom.js';
import { get, segment } from '../api.js';
import { full, functionName, plural } from '../format.js';
import { diff, hasMask } from '../diff.js';
import { inFull, keyParts, longKey, shorten, shortId } from '../keys.js';
import { badge, callout, card, empty, facts, ident, instanceHref, lastingToast, pageHead, table, tabs, td, tree, when } from '../ui.js';
import { filters, href, row, searchBox, term } from '../list.js';
import { createInstance, deleteInstance, editInstance, revealInstance } from '../edit.js';
import { act, portal } from '../session.js';
import { once, paged, section } from '../poll.js';

export function instances(r) {
  const [concern, key, tab = 'state'] = r.parts;
  return key === undefined ? list(r) : one(concern, key, tab);
}

// Each key of a map field becomes a column, and users may choose those keys. Beyond maxColumns, a table therefore
// omits the nested fields.
const maxColumns = 40;

// scalars returns an instance's scalar fields by path. These are the fields that a list can sort
// by.
function scalars(v, at = '', out = {}) {
  for (const [name, x] of Object.entries(v ?? {})) {
    if (x && typeof x === 'object') { if (!Array.isArray(x) && !at) scalars(x, `${name}.`, out); } else out[at + name] = x;
  }
  return out;
}

// rowCount rounds an estimate, so that it does not look like a count.
function rowCount({ rows, estimated }) {
  return estimated ? `About ${plural(Number(rows).toPrecision(2), 'row')}` : plural(rows, 'row');
}

function list(r) {
  const { concern = portal.concerns[0], filter, order_by: order, by } = r.query;
  const newestFirst = !order && by !== 'key';
  const form = portal.forms[concern];
  const partNames = form?.key_parts ?? [];
  const filterBox = searchBox(r, 'filter', 'Filter');
  const openKey = (e) => {
    e.preventDefault();
    const key = e.target.elements.key.value.trim();
    try {
      if (key) location.hash = instanceHref(concern, inFull(key, concern));
    } catch (err) { lastingToast(err.message); }
  };
  const heading = (path) => h('a', { href: href('instances', { concern, filter, order_by: order === path ? `${path} desc` : path }), title: `Sort by ${path}` },
    path, { [path]: ' ↑', [`${path} desc`]: ' ↓' }[order]);
  const load = (token, signal) => get(`/v1/platform/instances/${segment(concern)}`, {
    filter, order_by: order, newest_first: newestFirst, describe: true, page_token: token,
  }, { signal });

  // Only a field that can be unset needs to tell that from empty text.
  const cellText = (path, v) => {
    if (v === undefined) return h('span', { class: 'j-null', title: 'not set' }, '—');
    return v === '' && form?.fields.some((f) => f.path === path && f.optional) ? '""' : String(v);
  };

  function draw({ instances: found, table: described }) {
    if (!found.length) return empty('instances', filter ? `No ${concern} matches the filter` : `There is no ${concern} yet`);
    const values = found.map((i) => scalars(i.instance));
    const fields = [...new Set(values.flatMap(Object.keys))];
    const keyField = fields.find((path) => values.every((v, n) => v[path] === found[n].key));
    const all = fields.filter((path) => path !== keyField);
    const paths = all.length > maxColumns ? all.filter((path) => !path.includes('.')) : all;
    // The keys of a map are not declared, and take the place of their field.
    const declared = new Map(described.fields.map((f, position) => [f.path, { ...f, position }]));
    const fieldOf = (path) => declared.get(path) ?? declared.get(path.split('.')[0]) ?? { position: declared.size };
    paths.sort((a, b) => fieldOf(a).position - fieldOf(b).position);
    const example = paths.find((path) => values[0][path]);
    if (example) filterBox.lastChild.placeholder = `Filter, such as ${example} = ${JSON.stringify(values[0][example]).replace(/^"(-?\d+)"$/, '$1')}`;
    const keyCells = (key) => {
      const parts = keyParts(key, partNames.length);
      const cell = (part = '') => td(part && h('a', { href: instanceHref(concern, key), title: part }, shorten(part, partNames.length ? 36 : 20)), 'mono nowrap');
      return partNames.length ? partNames.map((_, i) => cell(parts[i])) : cell(key);
    };
    const rows = found.map(({ key }, n) => row(instanceHref(concern, key), [keyCells(key),
      paths.map((path) => td(cellText(path, values[n][path]), fieldOf(path).numeric ? 'num' : 'clip'))]));
    const byKey = h('a', { href: href('instances', { concern, filter, by: 'key' }), title: 'Sort by key' }, 'Key', !order && !newestFirst && ' ↑');
    const sorted = newestFirst ? h('span', { class: 'muted small' }, described.by_time ? 'Last changed first' : 'Highest key first')
      : h('a', { class: 'small', href: href('instances', { concern, filter }) }, 'Newest first');
    return card(rowCount(described) + (filter ? ' before the filter' : ''), { flush: true, actions: sorted },
      table(`Instances of ${concern}`, [...(partNames.length ? partNames.map(heading) : [byKey]), ...paths.map(heading)], rows));
  }
  return [pageHead('Instances', 'From the primary database, which can be a moment behind.',
    form && act(`New ${concern}…`, 'admin', () => createInstance(concern), { icon: icon('plus') })),
    tabs('Concerns', portal.concerns.map((c) => [c, c]), concern, (c) => href('instances', { concern: c })),
    h('div', { class: 'cols' }, h('form', { class: 'filters', onsubmit: openKey }, searchBox(r, 'key', 'Open by key')), filters(r, filterBox)),
    paged(load, draw, once)];
}

function one(concern, key, tab) {
  const path = `/v1/platform/instances/${segment(concern)}/${segment(key)}`;
  return [
    pageHead([h('span', { class: 'muted' }, concern), h('span', { class: 'mono' }, longKey(concern, key))],
      h('a', { href: href('transactions', { q: `${term('key', key)} concern:${concern}` }) }, 'Its transactions')),
    tabs('Instance', [['state', 'State'], ['history', 'History']], tab, (t) => `${instanceHref(concern, key)}/${t}`),
    tab === 'history' ? section((signal) => get(`${path}/history`, { page_size: 200 }, { signal }), history, once) // too expensive to poll
      : section((signal) => get(path, {}, { signal }), state)];
}

const value = (v) => (v && typeof v === 'object' && 'value' in v ? v.value : v);

function state(v) {
  const held = v.holders.find((w) => w.intent);
  const form = portal.forms[v.concern];
  const parts = keyParts(v.key, form?.key_parts.length);
  const actions = form && v.committed && [
    hasMask(v.committed) && act('Reveal…', 'admin', () => revealInstance(v), { small: true, icon: icon('key', 14) }),
    act('Edit…', 'admin', () => editInstance(v, value(v.committed)), { small: true, icon: icon('edit', 14) }),
    act('Delete…', 'admin', () => deleteInstance(v), { small: true, tone: 'danger' })];
  return h('div', null,
    facts(...(parts.length > 1 ? parts.map((part, i) => [form.key_parts[i], ident(part)]) : []),
      ['Version', v.version], ['Partition', String(v.partition)], ['Last change', v.txn_id ? ident(v.txn_id, { short: true, href: `#/transactions/${v.txn_id}` }) : h('a', { href: `${instanceHref(v.concern, v.key)}/history` }, 'see the history')],
      Number(v.offset) >= 0 ? ['Offset', h('span', { class: 'mono' }, v.offset)] : null, ['Read from', v.source === 'feed' ? 'change feed' : v.source || 'nowhere']),
    h('div', { class: 'cols' },
      card('Committed', { actions }, v.committed ? tree(value(v.committed)) : h('p', { class: 'muted' }, 'It does not exist.')),
      card('Write intent', {}, held ? h('div', null, h('p', { class: 'small' }, badge('prepared'), ' ', h('a', { class: 'mono', href: `#/transactions/${held.txn_id}` }, shortId(held.txn_id)), ` since `, when(held.submitted_ms)), diff(value(v.committed), value(held.intent), { labels: ['committed', 'intent'] }))
        : h('p', { class: 'muted' }, 'No transaction has an uncommitted change.'))),
    card('Locks and waiters', { flush: v.holders.length + v.queue.length > 0 }, v.holders.length + v.queue.length ? table('Locks and waiters', ['State', 'Transaction', 'Access', 'Function', 'Attempt', 'Since'],
      [...v.holders, ...v.queue].map((w) => h('tr', null, h('td', null, badge(w.state)), h('td', null, h('a', { class: 'mono', href: `#/transactions/${w.txn_id}` }, w.txn_id)), h('td', null, w.access || '—'), h('td', null, functionName(w.function) || '—'), h('td', { class: 'num' }, w.attempt), h('td', { class: 'num muted' }, when(w.submitted_ms)))))
      : h('p', { class: 'muted' }, 'The instance has no locks or waiters.')),
    card('In the databases', {}, v.databases.length ? v.databases.map((d) => h('div', { class: 'database' },
      h('div', { class: 'step-head' }, icon('storage', 17), h('b', null, d.target), d.error ? badge('query failed', 'warn') : d.differs.length ? badge(Number(d.version) < Number(v.version) ? 'behind' : 'differs', 'warn') : v.source === 'feed' ? badge('equal', 'good') : badge('not checked'), h('span', { class: 'muted small' }, Number(d.version) ? `version ${d.version}` : 'no row')),
      d.error ? h('p', { class: 'muted' }, d.error) : d.differs.length ? diff(value(v.committed), value(d.row), { labels: ['committed', d.target], changedMasks: d.changed_masks }) : null)) : h('p', { class: 'muted' }, 'There is no storage target.')));
}

function history(hist) {
  if (!hist.changes.length) return empty('clock', 'No changes in the change feed', 'The instance has never changed, or its changes have expired.');
  return h('div', null, hist.incomplete ? callout('', 'Older changes are not shown', 'Only the newest part of the feed was read. The command "instance show --history" reads all of it.') : null,
    h('ol', { class: 'changes' }, hist.changes.map((c, i) => {
      const before = hist.changes[i + 1];
      const made = !before || before.deleted;
      return h('li', null, h('div', { class: 'step-head' }, badge(c.deleted ? 'deleted' : made && Number(c.version) === 1 ? 'created' : `version ${c.version}`, c.deleted ? 'bad' : made && Number(c.version) === 1 ? 'good' : 'info'),
        h('a', { class: 'mono', href: `#/transactions/${c.txn_id}` }, c.txn_id), h('div', { class: 'spring' }), h('span', { class: 'muted small', title: full(c.time_ms) }, when(c.time_ms), ` · offset ${c.offset}`)),
      c.deleted ? null : made ? tree(value(c.instance)) : diff(value(before.instance), value(c.instance), { changedMasks: c.changed_masks }));
    })), h('p', { class: 'muted small' }, plural(hist.changes.length, 'change')));
}
