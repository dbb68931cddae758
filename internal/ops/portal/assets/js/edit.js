// The dialogs in which an admin creates, reveals, edits and deletes an instance.
import { h, put } from './dom.js';
import { get, post, segment } from './api.js';
import { confirm, dialog } from './dialog.js';
import { diff, hasMask } from './diff.js';
import { inputs } from './form.js';
import { longKey } from './keys.js';
import { portal } from './session.js';
import { callout, instanceHref, tree } from './ui.js';

// named describes an instance by the parts of its key.
const named = (concern, key) => `${concern} ${longKey(concern, key)}`;

const load = (concern, key, options) => get(`/v1/platform/instances/${segment(concern)}/${segment(key)}`, {}, options);

export function createInstance(concern) {
  const form = portal.forms[concern];
  const keyNames = form.key_parts.length ? form.key_parts : [form.key_field];
  const { rows, changes } = inputs([...keyNames.map((path) => ({ path, input: 'text', type: 'key' })), ...form.fields], {});
  confirm({
    title: `New ${concern}`, action: 'Create', wide: true, body: h('div', { class: 'form' }, rows),
    run: async (reason) => {
      const { key } = await post('/v1/platform/instances:create', { concern, values: changes().values, reason });
      location.hash = instanceHref(concern, key);
      return `Created ${named(concern, key)}`;
    },
  });
}

// revealInstance shows the sensitive values in a dialog only, so that they do not stay on the screen or get polled.
export function revealInstance({ concern, key }) {
  confirm({
    title: `Reveal ${named(concern, key)}`, action: 'Reveal', readOnly: true,
    text: 'The audit log records that you have seen its sensitive values.',
    run: async (reason) => {
      const view = await load(concern, key, { reveal: reason });
      const instance = view.committed?.value;
      if (!instance) throw new Error('It no longer exists.');
      if (hasMask(instance)) throw new Error('It has a secret field, so nobody can reveal it.');
      const edit = h('button', { type: 'button', onclick: () => editInstance(view, instance, { revealed: true }) }, 'Edit…');
      dialog(named(concern, key), [tree(instance), h('footer', null, edit)], { wide: true });
    },
  });
}

// editInstance and deleteInstance act on the version that was shown when their dialog opened. If that has been
// replaced, editInstance shows the difference, and the next try applies to the new version.
export function editInstance({ concern, key, version }, instance, { revealed = false } = {}) {
  const { rows, changes } = inputs(portal.forms[concern].fields, instance);
  const overwrite = h('input', { type: 'checkbox', name: 'overwrite_sensitive' });
  const conflict = h('div');
  async function showConflict(reason) {
    const current = await load(concern, key, { reveal: revealed && reason });
    if (!current.committed || BigInt(current.version) <= BigInt(version)) return false;
    ({ version } = current);
    put(conflict, callout('warn', `Version ${version} has replaced the one that you opened`,
      diff(instance, current.committed.value, { labels: ['when you opened it', 'now'], quiet: true })));
    conflict.scrollIntoView();
    return true;
  }
  confirm({
    title: `Edit ${named(concern, key)}`, action: 'Save', wide: true,
    text: 'Only the fields that you change are saved, and only if nobody has changed the instance meanwhile.',
    body: [h('div', { class: 'form' }, rows), conflict,
      hasMask(instance) && h('label', { class: 'option' }, overwrite, 'Overwrite sensitive values that are hidden from me')],
    run: async (reason) => {
      const { values, replace } = changes();
      if (!Object.keys(values).length) throw new Error('No field has been changed.');
      const request = { concern, key, version, values, replace, overwrite_sensitive: revealed || overwrite.checked, reason };
      try {
        return `Saved as version ${(await post('/v1/platform/instances:update', request)).version}`;
      } catch (err) {
        const replaced = err.status === 400 && await showConflict(reason).catch(() => false);
        if (!replaced) throw err;
        throw new Error('Nothing was saved, because the instance has changed. Check that, and save again to apply what you have typed.',
          { cause: err });
      }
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
