// API client. It only calls the origin that served the page.

const tokenKey = 'token';

export class ApiError extends Error {
  constructor(status, body) {
    super(body?.message || `the server returned status ${status}`);
    this.status = status;
    this.code = body?.code;
  }
}

// token returns the credential, which is stored for the lifetime of this tab.
export function token() { try { return sessionStorage.getItem(tokenKey) ?? ''; } catch { return memory; } }
let memory = '';
export function setToken(value) {
  memory = value;
  try { if (value) sessionStorage.setItem(tokenKey, value); else sessionStorage.removeItem(tokenKey); } catch { /* kept in memory */ }
}

function address(path, query) {
  const q = new URLSearchParams();
  for (const [name, value] of Object.entries(query ?? {})) {
    for (const v of Array.isArray(value) ? value : [value]) {
      if (v !== undefined && v !== null && v !== '' && v !== 0 && v !== false) q.append(name, String(v));
    }
  }
  const text = q.toString();
  return text ? `${path}?${text}` : path;
}

async function send(method, path, { query, body, signal, timeout, reveal } = {}) {
  // Browsers resolve these segments even if they are escaped, so the response would be about something else.
  if (/\/\.\.?(\/|$)/.test(path)) throw new ApiError(400, { message: 'A browser cannot ask for the keys "." and "..". Use the command line.' });
  const headers = {};
  if (token()) headers.Authorization = `Bearer ${token()}`;
  if (timeout) headers['Grpc-Timeout'] = timeout;
  // A header has only ASCII, so the reason goes in the encoding of RFC 2047.
  if (reveal) headers['Rkcy-Reveal'] = `=?utf-8?b?${btoa(String.fromCharCode(...new TextEncoder().encode(reveal)))}?=`;
  if (body !== undefined) headers['Content-Type'] = 'application/json';
  let res;
  try {
    res = await fetch(address(path, query), { method, headers, signal, body: body === undefined ? undefined : JSON.stringify(body), credentials: 'same-origin', redirect: 'error' });
  } catch (err) {
    if (err.name === 'AbortError') throw err;
    throw new ApiError(0, { message: 'The portal cannot be reached. It may have stopped, or the network is down.' });
  }
  if (res.ok) return res;
  let failed = {};
  try { failed = await res.json(); } catch { /* the body is not JSON, so report only the HTTP status */ }
  if (res.status === 401) dispatchEvent(new CustomEvent('signin'));
  throw new ApiError(res.status, failed);
}

// call returns the decoded response. One that is cut off counts as lost.
async function call(method, path, options) {
  const res = await send(method, path, options);
  try {
    return await res.json();
  } catch (err) {
    throw err.name === 'AbortError' ? err : new ApiError(0, { message: 'The response was cut off.' });
  }
}
export const get = (path, query, options) => call('GET', path, { query, ...options });
export const post = (path, body, options) => call('POST', path, { body: body ?? {}, ...options });

// stream passes every message of a streaming response to a callback, until the stream ends.
export async function stream(path, query, { signal, each }) {
  const res = await send('GET', path, { query, signal, timeout: '24H' });
  const reader = res.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const lines = (rest + value).split('\n');
    rest = lines.pop();
    for (const line of lines) {
      if (!line.trim()) continue;
      const m = JSON.parse(line);
      if (m.error) throw new ApiError(500, m.error);
      each(m.result);
    }
  }
}

// segment escapes a value for use as a URL path segment.
export const segment = encodeURIComponent;
