// The published configuration, its history and the audit log.
import { h, put } from '../dom.js';
import { get, post } from '../api.js';
import { duration, num, plural } from '../format.js';
import { badge, callout, card, chip, copyButton, empty, facts, failure, loading, pageHead, select, table, tabs, tree, when } from '../ui.js';
import { confirm } from '../dialog.js';
import { diff } from '../diff.js';
import { filters, searchBox } from '../list.js';
import { once, paged, section } from '../poll.js';
import { act } from '../session.js';

const list = [['configuration', 'Configuration'], ['history', 'History'], ['change', 'Change'], ['audit', 'Audit log']];
const keep = (ms) => (Number(ms) < 0 ? 'forever' : Number(ms) ? duration(ms) : '—');

export function platform(r) {
  const tab = list.some(([t]) => t === r.parts[0]) ? r.parts[0] : 'configuration';
  const [draw, path, query] = {
    configuration: [configuration, '/v1/platform'],
    history: [history, '/v1/platform/versions', { page_size: 200 }],
    change: [change, '/v1/platform'],
  }[tab] ?? [];
  return [pageHead('Platform', 'The published configuration, and who has changed what.'), tabs('Platform', list, tab, (t) => `#/platform/${t}`),
    tab === 'audit' ? auditLog(r) : section((signal) => get(path, query, { signal }), draw, once)];
}

function configuration(v) {
  const c = v.config;
  return h('div', null, facts(['Version', badge(v.version, 'info')], ['Published', when(v.time_ms)], ['By', v.author], v.reason ? ['Reason', v.reason] : null, ['Environment', c.environment], ['Replicas', num(c.replication_factor)], ['Storage targets', c.storage_targets.map((t) => chip(t))]),
    card('Concerns', { flush: true }, table('Concerns', ['Concern', 'Partitions', 'Generation', 'Storage retention', 'Dead-letter retention'],
      c.concerns.map((k) => h('tr', null, h('td', null, h('b', null, k.name), k.name === c.idempotency_coordinator ? [' ', chip('idempotency keys', 'Its partitions store the idempotency records')] : null), h('td', { class: 'num mono' }, k.partitions), h('td', { class: 'num mono' }, k.generation), h('td', null, keep(k.storage_retention_ms)), h('td', null, keep(k.dead_letter_retention_ms)))))),
    card('As published', { actions: copyButton(JSON.stringify(v, null, 2), 'Copy as JSON') }, tree(c)));
}

function history(res) {
  const versions = res.versions.map((e) => e.version);
  if (!versions.length) return empty('clock', 'Nothing was published');
  const current = versions[0].version;
  const result = h('div');
  let from = versions[1]?.version ?? current, to = current;
  const options = versions.map((v) => [v.version, `version ${v.version}`]);
  const compare = async () => {
    put(result, loading(2));
    try {
      const [a, b] = await Promise.all([get('/v1/platform', { version: from }), get('/v1/platform', { version: to })]);
      put(result, diff(named(a.config), named(b.config), { labels: [`version ${from}`, `version ${to}`], quiet: true }) ?? h('p', { class: 'muted' }, 'They do not differ.'));
    } catch (err) { put(result, failure(err, compare)); }
  };
  if (versions.length > 1) compare();
  return h('div', null, versions.length > 1 ? card('Compare', { actions: [select('From', options, from, (v) => { from = v; compare(); }), h('span', { class: 'muted' }, 'and'), select('To', options, to, (v) => { to = v; compare(); })] }, result) : null,
    h('ol', { class: 'changes' }, res.versions.map(({ version: v, changes }) => h('li', null,
      h('div', { class: 'step-head' }, badge(`version ${v.version}`, v.version === current ? 'good' : 'info'), h('b', null, v.author), h('span', { class: 'muted' }, v.reason), h('div', { class: 'spring' }), h('span', { class: 'muted small' }, when(v.time_ms))),
      changes.length ? h('ul', { class: 'plain' }, changes.map((c) => h('li', null, c))) : h('p', { class: 'muted small' }, Number(v.version) === 1 ? 'The first version.' : 'The previous version is no longer available.')))));
}
// named turns arrays of named objects into objects keyed by name, so that diff can match their
// elements.
function named(v) {
  if (Array.isArray(v)) return v.every((x) => x && typeof x === 'object' && 'name' in x) ? Object.fromEntries(v.map((x) => [x.name, named(x)])) : v.map(named);
  if (v && typeof v === 'object') return Object.fromEntries(Object.entries(v).map(([k, x]) => [k, named(x)]));
  return v;
}

const actions = (res) => (res.actions.length ? h('ul', { class: 'plain' }, res.actions.map((a) => h('li', null, a.text))) : h('p', { class: 'muted' }, 'Nothing would change.'));

const said = (res) => `Version ${res.version} is published${res.missing.length ? `; ${plural(res.missing.length, 'member')} did not acknowledge` : ''}`;

function change(current) {
  const result = h('div');
  const file = h('textarea', { rows: '18', spellcheck: 'false', class: 'mono', 'aria-label': 'Platform file', placeholder: 'name: …\nconcerns:\n  - name: …' });
  const pick = h('input', { type: 'file', 'aria-label': 'Choose a file', accept: '.yaml,.yml,.json', onchange: async () => { if (pick.files[0]) file.value = await pick.files[0].text(); } });
  for (const input of [file, pick]) input.addEventListener('input', () => put(result)); // Publish must match its preview
  const dry = h('button', {
    type: 'button', class: 'primary', onclick: async () => {
      put(result, loading(2));
      try {
        const res = await post('/v1/platform:update', { file: file.value, dry_run: true, expected_version: current.version });
        put(result, card('Planned actions', { actions: res.actions.length ? act('Publish…', 'admin', publish, { tone: 'danger' }) : null }, actions(res)));
      } catch (err) { put(result, callout('bad', 'The file would be rejected', h('pre', null, err.message))); }
    },
  }, 'Preview changes');
  const publish = () => confirm({
    title: 'Publish this platform file?', action: 'Publish', tone: 'danger', text: 'Every process will switch to it.',
    run: async (reason) => { const res = await post('/v1/platform:update', { file: file.value, expected_version: current.version, reason, ack_timeout_ms: '5000' }); return said(res); },
  });
  return h('div', null, card('A new platform file', {}, h('p', { class: 'muted' }, `Version ${current.version} is published. Leave out passwords: only the names of storage targets are published.`), pick, file, h('div', { class: 'actions' }, act('Preview changes', 'admin', () => dry.click(), { tone: 'primary' }))), result);
}

function auditLog(r) {
  const { search } = r.query;
  const load = (token, signal) => get('/v1/platform/audit', { search, page_size: 100, page_token: token }, { signal });
  return [filters(r, searchBox(r, 'search', 'Who, what or why')), paged(load, (res) => audit(res, search), once)];
}

function audit(res, search) {
  return h('div', null, res.entries.length ? card(null, { flush: true }, table('Audit log', ['When', 'Who', 'Action', 'On', 'Reason', 'Outcome'],
    res.entries.map((e) => h('tr', null, h('td', { class: 'nowrap muted' }, when(e.time_ms)), h('td', { class: 'mono' }, e.author), h('td', null, badge(e.action, ['pause', 'fence', 'cancel'].includes(e.action) ? 'warn' : 'info')), h('td', null, e.subject), h('td', { class: 'reason' }, e.reason || '—'), h('td', { class: 'muted small wide-only' }, e.outcome || '—')))))
    : empty('inbox', search ? 'No entry matches the search' : 'The audit log is empty'));
}
