// The dialogs in which an admin creates, edits and deletes an instance.
import { h } from './dom.js';
import { post } from './api.js';
import { confirm } from './dialog.js';
import { portal } from './session.js';
import { callout, instanceHref, keyParts } from './ui.js';

const maskText = '(masked)';
const isObject = (v) => v !== null && typeof v === 'object' && !Array.isArray(v);

// mergePatch returns the JSON merge patch that turns one value into another.
function mergePatch(before, after) {
  if (!isObject(before) || !isObject(after)) return after;
  const removed = Object.keys(before).filter((name) => !Object.hasOwn(after, name)).map((name) => [name, null]);
  const changed = Object.keys(after).filter((name) => JSON.stringify(before[name]) !== JSON.stringify(after[name]));
  return Object.fromEntries([...removed, ...changed.map((name) => [name, mergePatch(before[name], after[name])])]);
}

// parse is JSON.parse, but refuses an integer that it would round.
function parse(path, text) {
  try {
    return JSON.parse(text, (_, v, { source } = {}) => {
      if (/^-?\d+$/.test(source) && source !== JSON.stringify(v) && !Number.isSafeInteger(v)) throw new Error(`put ${source} in quotes`);
      return v;
    });
  } catch (err) { throw new Error(`${path} is not valid JSON: ${err.message}`); }
}

// control returns the input element of a field.
function control(f, value) {
  const masked = value === maskText;
  const props = { name: f.path, spellcheck: 'false', autocomplete: 'off', placeholder: masked ? 'Hidden. Leave this empty to keep it.' : null };
  const choices = { bool: ['false', 'true'], enum: f.choices }[f.input];
  let text = value === undefined || masked ? '' : String(value);
  if (choices) {
    if (!text && !masked && !f.optional) [text] = choices;
    const label = (choice) => choice || (masked ? 'hidden' : 'not set');
    const all = new Set([...(f.optional ? [''] : []), ...choices, text]); // a newer release may have stored another value
    return h('select', { name: f.path }, [...all].map((choice) => h('option', { value: choice, selected: choice === text }, label(choice))));
  }
  if (f.input === 'json' && value !== undefined && !masked) text = JSON.stringify(value, null, 2);
  // A one-line input would drop line breaks.
  if (f.input === 'json' || /[\r\n]/.test(text) || text.length > 70) {
    return h('textarea', { ...props, class: f.input === 'json' ? 'mono' : null, rows: Math.min(9, 1 + text.split('\n').length), value: text });
  }
  if (f.input === 'number' && !f.optional) props.placeholder ??= '0';
  return h('input', { ...props, type: 'text', value: text });
}

const formRow = (name, type, el) => h('label', { class: 'form-row' }, h('span', null, h('b', null, name), h('small', null, type)), el);

// inputs returns the rows of a form, and a function that returns a merge patch with what the user has changed. An
// untouched field is never sent, so it cannot suffer from being converted to text and back.
function inputs(fields, instance) {
  const all = fields.map((f) => {
    const before = f.path.split('.').reduce((v, name) => (v && Object.hasOwn(v, name) ? v[name] : undefined), instance);
    const el = control(f, before);
    const initial = el.value;
    const row = formRow(f.path, f.type, el);
    el.addEventListener('input', () => row.classList.toggle('changed', el.value !== initial));
    return { f, before, el, initial, row };
  });
  const valueOf = ({ f, before, el: { value } }) => {
    if (f.input === 'text') return value === '' ? null : value;
    if (!value.trim()) return null;
    if (f.input === 'json') return mergePatch(before, parse(f.path, value));
    return f.input === 'bool' ? value === 'true' : value.trim(); // a number stays text, so that it is not rounded
  };
  const changes = () => {
    const patch = Object.create(null);
    for (const input of all.filter(({ el, initial }) => el.value !== initial)) {
      const [name, inner] = input.f.path.split('.');
      patch[name] = inner ? { ...patch[name], [inner]: valueOf(input) } : valueOf(input);
    }
    return patch;
  };
  return { rows: all.map(({ row }) => row), changes };
}

// named describes an instance by the parts of its key.
const named = (concern, key) => `${concern} ${keyParts(key, portal.forms[concern].key_parts.length).join(' / ')}`;

export function createInstance(concern) {
  const form = portal.forms[concern];
  const keyNames = form.key_parts.length ? form.key_parts : [form.key_field];
  const { rows, changes } = inputs([...keyNames.map((path) => ({ path, input: 'text', type: 'key' })), ...form.fields], {});
  confirm({
    title: `New ${concern}`, action: 'Create', wide: true, body: h('div', { class: 'form' }, rows),
    run: async (reason) => {
      const { key } = await post('/v1/platform/instances:create', { concern, values: changes(), reason });
      location.hash = instanceHref(concern, key);
      return `Created ${named(concern, key)}`;
    },
  });
}

// editInstance and deleteInstance act on the version that was shown when their dialog opened.
export function editInstance({ concern, key, version }, instance) {
  const { rows, changes } = inputs(portal.forms[concern].fields, instance);
  const overwrite = h('input', { type: 'checkbox', name: 'overwrite_sensitive' });
  const hasMask = JSON.stringify(instance).includes(`"${maskText}"`);
  confirm({
    title: `Edit ${named(concern, key)}`, action: 'Save', wide: true,
    text: `Only the fields that you change are saved, and only if the instance still has version ${version}.`,
    body: [h('div', { class: 'form' }, rows),
      hasMask && h('label', { class: 'option' }, overwrite, 'Overwrite sensitive values that are hidden from me')],
    run: async (reason) => {
      const values = changes();
      if (!Object.keys(values).length) throw new Error('No field has been changed.');
      const saved = await post('/v1/platform/instances:update', { concern, key, version, values, overwrite_sensitive: overwrite.checked, reason });
      return `Saved as version ${saved.version}`;
    },
  });
}

export function deleteInstance({ concern, key, version }) {
  confirm({
    title: `Delete ${named(concern, key)}`, action: 'Delete', tone: 'danger',
    body: callout('warn', `This deletes version ${version}`, 'Its earlier states stay in the history. To remove personal data, use the command "instance erase".'),
    run: async (reason) => {
      await post('/v1/platform/instances:delete', { concern, key, version, reason });
      return `Deleted ${named(concern, key)}`;
    },
  });
}
