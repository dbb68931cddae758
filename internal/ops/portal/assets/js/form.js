// The form with the fields of an instance.
import { h } from './dom.js';
import { hasMask, maskText } from './diff.js';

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
  } catch (err) { throw new Error(`${path} is not valid JSON: ${err.message}`, { cause: err }); }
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

// unsetBox returns the checkbox that tells an unset field from empty text. Typing clears it.
function unsetBox(f, el, checked) {
  const box = h('input', { type: 'checkbox', name: `${f.path}:unset`, 'aria-label': `${f.path} is not set`, checked });
  el.addEventListener('input', () => { box.checked = false; });
  box.addEventListener('input', () => { if (box.checked) el.value = ''; });
  return box;
}

// inputs returns the rows of a form, and a function that returns the "values" and "replace" of an update with what the
// user has changed. An untouched field is never sent, so it cannot suffer from being converted to text and back.
export function inputs(fields, instance) {
  const all = fields.map((f) => {
    const before = f.path.split('.').reduce((v, name) => (v && Object.hasOwn(v, name) ? v[name] : undefined), instance);
    const el = control(f, before);
    const unset = f.input === 'text' && f.optional && before !== maskText ? unsetBox(f, el, before === undefined) : null;
    const state = () => (unset?.checked ? null : el.value);
    const initial = state();
    const row = formRow(f.path, f.type, unset ? h('div', null, el, h('span', { class: 'option' }, unset, 'not set')) : el);
    const isChanged = () => state() !== initial;
    for (const input of [el, unset]) input?.addEventListener('input', () => row.classList.toggle('changed', isChanged()));
    return { f, before, el, unset, isChanged, row };
  });
  // A merge patch could not set a member to null. But only a patch can leave the values behind masks as they are.
  const isReplaced = ({ f, before }) => f.input === 'json' && !hasMask(before);
  const valueOf = (input) => {
    const { f, before, unset, el: { value } } = input;
    if (unset) return unset.checked ? null : value;
    if (f.input === 'text') return value === '' ? null : value;
    if (!value.trim()) return null;
    if (f.input === 'json') return isReplaced(input) ? parse(f.path, value) : mergePatch(before, parse(f.path, value));
    return f.input === 'bool' ? value === 'true' : value.trim(); // a number stays text, so that it is not rounded
  };
  const changes = () => {
    const patch = Object.create(null);
    const changed = all.filter((input) => input.isChanged());
    for (const input of changed) {
      const [name, inner] = input.f.path.split('.');
      patch[name] = inner ? { ...patch[name], [inner]: valueOf(input) } : valueOf(input);
    }
    return { values: patch, replace: changed.filter(isReplaced).map(({ f }) => f.path) };
  };
  return { rows: all.map(({ row }) => row), changes };
}
