// What became of an action whose response was lost. The audit log has every action, so it can tell.
import { get } from './api.js';
import { now } from './format.js';
import { portal } from './session.js';

const unknown = 'No answer has arrived, so this may or may not have been done. Try again: the portal checks the audit log first.';

// A proxy or a timeout can also end a request that is still running.
const isUnanswered = (err) => err.status === 0 || [502, 503, 504].includes(err.status);

// findEntry returns the newest entry of the audit log that an action of this user may have made, unless that has failed.
async function findEntry({ reason, sentAt }) {
  const { entries } = await get('/v1/platform/audit', { since_ms: sentAt, search: reason });
  const isOwn = (e) => e.reason === reason && e.action !== 'reveal' && (!portal.role || `${e.author} `.startsWith(`${portal.user} `));
  return entries.find((e) => isOwn(e) && !e.outcome.startsWith('failed'));
}

// These actions take effect through their entry itself, which therefore has no outcome.
const doneByEntry = ['run', 'pause', 'resume', 'skip'];
const isDone = (entry) => doneByEntry.includes(entry?.action) || entry?.outcome && !entry.outcome.startsWith('unknown');
const describe = (entry) => `The answer was lost, but the audit log shows that it was done: ${entry.action} ${entry.subject}`;

// atMostOnce wraps the function that runs an action with a reason. The result does not run it again, or report a
// failure, if an earlier try has succeeded unnoticed.
export function atMostOnce(run) {
  const unanswered = [];
  async function earlierSuccess() {
    const entries = await Promise.all(unanswered.map(findEntry));
    return entries.find(isDone);
  }
  return async (reason) => {
    let done = await earlierSuccess().catch((err) => { throw new Error(`${err.message} ${unknown}`); });
    if (done) return describe(done);
    const sentAt = now();
    try {
      return await run(reason);
    } catch (err) {
      if (isUnanswered(err)) unanswered.push({ reason, sentAt });
      done = await earlierSuccess().catch(() => undefined); // the error below says that nothing is known
      if (done) return describe(done);
      throw isUnanswered(err) ? new Error(`${err.message} ${unknown}`) : err;
    }
  };
}
