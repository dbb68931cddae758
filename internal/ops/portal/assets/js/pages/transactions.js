// One search over the open transactions, which are in the log, and the ended ones, which are in the database.
import { h, icon } from '../dom.js';
import { get, post } from '../api.js';
import { code, duration, functionName, now, plural } from '../format.js';
import { at, badge, callout, card, chip, empty, instanceLink, note, pageHead, table, td, when } from '../ui.js';
import { confirm } from '../dialog.js';
import { act, portal } from '../session.js';
import { inFull } from '../keys.js';
import { paged } from '../poll.js';
import { choice, filters, live, liveButton, row, searchBox } from '../list.js';

const states = [['', 'Any state'], ['committed', 'Committed'], ['aborted', 'Aborted'], ['stuck', 'Stuck'], ['running', 'Holding locks'],
  ['waiting', 'Waiting for a lock'], ['delayed', 'Delayed'], ['sleeping', 'Sleeping'], ['awaiting', 'Awaiting'], ['calling', 'Calling a service']];
// An age is a number of seconds: a minimum, or a maximum if it is negative.
const ages = [['', 'Any time'], ['-3600', 'Last hour'], ['-86400', 'Last 24 hours'], ['-604800', 'Last 7 days'],
  ['10', 'Older than 10 s'], ['600', 'Older than 10 min'], ['86400', 'Older than a day']];
// The search box takes a key, and any of these terms. Only the first three apply to open transactions.
// A value may be in quotes, within which a quote is doubled.
const terms = { key: 'KEY', concern: 'NAME', error: 'WORD', caller: 'NAME', request: 'NAME', command: 'NAME', text: 'WORD', slower: 'MS', before: 'DATE' };
const termPattern = new RegExp(`(?:^|\\s)(${Object.keys(terms).join('|')}):(?:"((?:[^"]|"")*)"|(\\S+))`, 'g');

// The API lists the locks and waiting visits of open transactions, and some of their states have other names.
const waitStates = { running: ['prepared'], waiting: ['waiting', 'restarting'] };
export const stateOfWait = (state) => Object.keys(waitStates).find((s) => waitStates[s].includes(state)) ?? state;

export function transactions(r) {
  const { q = '', state = '', age = 0 } = r.query;
  const given = Object.fromEntries([...q.matchAll(termPattern)].map((m) => [m[1], m[2]?.replaceAll('""', '"') ?? m[3]]));
  const { key = q.replace(termPattern, '').trim(), concern, error, ...endedOnly } = given;
  const common = { key: inFull(key, concern), concern, error, function: r.query.function };
  const isEnded = state === 'committed' || state === 'aborted';
  // Bulk actions must never reach beyond the search, so the open transactions are left out if they cannot honor it.
  const canSearchOpen = age >= 0 && !Object.keys(endedOnly).length;
  const open = canSearchOpen
    ? () => openList({ ...common, states: state ? waitStates[state] ?? [state] : [], older_than_ms: 1000 * age })
    : () => callout('', 'This search covers only ended transactions');
  return [pageHead('Transactions', null, liveButton()),
    filters(r, searchBox(r, 'q', 'Key, unique value or transaction ID'), choice(r, 'state', 'State', states),
      choice(r, 'function', 'Function', [['', 'Any function'], ...portal.functions.map((f) => [f, functionName(f)])]),
      choice(r, 'age', 'Time', ages)),
    h('p', { class: 'hint' }, 'You can add ', Object.entries(terms).map(([name, value]) => [h('code', null, `${name}:${value}`), ' '])),
    isEnded ? null : open(),
    isEnded || !state ? endedList({ ...common, ...endedOnly, states: state }, Number(age)) : null];
}

function openList(filter) {
  const alone = filter.states.length > 0; // otherwise thousands of timers must not bury the ended transactions
  const delayed = filter.states[0] === 'delayed';
  // Until it ends, a transaction can be found by its ID only on its own page.
  const byID = /^[0-9a-f-]{36}$/.test(filter.key) && h('p', { class: 'hint' }, h('a', { href: `#/transactions/${filter.key}` }, 'Look up the transaction with this ID'));
  const load = (token, signal) => get('/v1/platform/transactions', { ...filter, page_size: alone ? 50 : 3, page_token: token }, { signal });
  return paged(load, (res) => {
    const rows = [...Map.groupBy(res.transactions, (w) => w.txn_id).values()].map((waits) => {
      const w = waits.find((x) => x.state !== 'prepared') ?? waits[0];
      const message = w.cause || w.reason;
      return line({ ...w, state: stateOfWait(w.state), attempts: w.attempt, steps: waits, error: message && { message } },
        Number(w.due_ms) ? when(w.due_ms) : '—', delayed);
    });
    const incomplete = res.warning ? callout('warn', 'The list is incomplete', 'It lacks the scheduled calls that are only in the primary database, which cannot be read.') : null;
    const total = delayed ? plural(res.total, 'delayed call') : plural(res.total, 'lock, wait or delay', 'locks, waits and delays');
    return [byID, incomplete, card(['Open', h('span', { class: 'muted small' }, total)],
      { flush: true, id: 'open', actions: bulkActions(filter, res.transactions) },
      rows.length ? table('Open transactions', ['State', 'Call', 'Instances', 'Due', 'Since'], rows) : note(res.next_page_token ? 'None on this page.' : 'None.'))];
  }, () => !live, 'page_open');
}

function endedList({ slower, before, ...filter }, age) {
  const until = before && Date.parse(before.includes('T') ? before : `${before}T00:00`); // in local time
  if (Number.isNaN(until)) return callout('bad', `"${before}" is not a date`, 'Write it like 2030-12-31 or 2030-12-31T18:00.');
  const load = (token, signal) => get('/v1/platform/transactions:search', {
    ...filter, longer_than_ms: slower, since_ms: age < 0 && now() + 1000 * age, until_ms: until || (age > 0 && now() - 1000 * age),
    page_size: 50, page_token: token,
  }, { signal });
  return paged(load, (res) => {
    const matches = links(res.instances.filter((i) => i.key !== filter.key));
    const rows = res.transactions.map((t) => line(t, duration(t.ended_ms - t.submitted_ms)));
    return card('Ended', { flush: true, id: 'ended', actions: matches.length ? h('span', { class: 'touched' }, `${filter.key} matches `, matches) : null },
      rows.length ? table('Ended transactions', ['State', 'Call', 'Instances', 'Took', 'Ended'], rows)
        : empty('search', 'No transactions found', 'A transaction appears here a few seconds after it has ended.'));
  }, () => !live);
}

// links returns links to the first few distinct instances, without index pages.
function links(steps) {
  const own = steps.filter((s) => s.key && !portal.internal_concerns.includes(s.concern));
  const distinct = [...new Map(own.map((s) => [`${s.concern} ${s.key}`, s])).values()];
  const shown = distinct.slice(0, 2).map((s) => instanceLink(s.concern, s.key, { short: true }));
  return distinct.length > 2 ? [...shown, h('small', { class: 'muted' }, `+${distinct.length - 2}`)] : shown;
}

// line returns the row of a transaction. A narrow screen has room for one of the last two columns; preferTime picks the first.
function line(t, time, preferTime = false) {
  const to = `#/transactions/${t.txn_id}`;
  return row(to, [
    td(badge(t.state)),
    td([h('a', { href: to, class: 'name' }, t.request || functionName(t.function) || t.steps[0]?.command || 'Transaction'), ' ',
      t.saga ? chip('saga') : null,
      t.scheduled_call ? chip(t.scheduled_call, 'The name of the scheduled call') : null,
      t.attempts > 1 ? chip(`${t.attempts} attempts`) : null,
      t.original_txn_id ? chip('repeat', `Repeated the idempotency key of ${t.original_txn_id} and had no effect of its own`) : null,
      t.caller ? h('small', { class: 'muted wide-only' }, t.caller) : null,
      t.error ? h('div', { class: 'err', title: code(t.error) }, t.error.message) : null]),
    td(links(t.steps), 'touched wide-only'), td(time, preferTime ? 'num' : 'num wide-only'),
    td(at(t.ended_ms ?? t.submitted_ms), preferTime ? 'num muted wide-only' : 'num muted')]);
}

function bulkActions(filter, listed) {
  const cancel = () => bulk('Cancel', filter, 'cancelled', (item) => item.state === 'STATE_ABORTED',
    'A transaction that commits first stays committed. Scheduled calls are left alone.');
  const retry = () => bulk('Retry', { ...filter, states: ['stuck'] }, 'resumed', (item) => !item.error && item.state !== 'STATE_STUCK',
    'The failed compensation or replay of each stuck saga runs again. Fix the cause first.');
  const why = ['stuck', 'calling'].includes(filter.states[0]) ? 'Transactions in this state cannot be cancelled together.' : null;
  return [listed.some((w) => w.state === 'stuck') ? act('Retry stuck sagas…', 'operator', retry, { small: true, icon: icon('retry', 14) }) : null,
    act('Cancel many…', 'operator', cancel, { small: true, why })];
}

// bulk previews and then cancels or retries all transactions that match the filter.
function bulk(verb, filter, done, succeeded, text) {
  const path = `/v1/platform/transactions:${verb.toLowerCase()}`;
  confirm({
    title: `${verb} all that match the search?`, action: `${verb} them`, tone: 'danger', text,
    preview: async () => {
      const { items, more } = await post(path, { filter, dry_run: true });
      if (!items.length) return callout('', 'No transactions match');
      return callout('warn', `${plural(items.length, 'transaction')}${more ? ' and more' : ''}`,
        h('ul', { class: 'ids mono' }, items.slice(0, 8).map((item) => h('li', null, item.txn_id))));
    },
    run: async (reason) => {
      const { items, more } = await post(path, { filter, all: true, reason });
      return `${plural(items.filter(succeeded).length, 'transaction')} ${done}${more ? '; there are more' : ''}`;
    },
  });
}
