import { EdgeClient } from "@rocketcycle/client";

/**
 * urls lists the page's own edge, and then those in its "edge" query parameters. They must be on the page's host, or a
 * link could divert a token to another server.
 */
const urls = [location.origin, ...new URLSearchParams(location.search).getAll("edge").filter(isOnThisHost)];

function isOnThisHost(url: string): boolean {
  const host = `${location.protocol}//${location.hostname}:`;
  return url.startsWith(host) && /^\d+$/.test(url.slice(host.length));
}

/** connect returns a client for an end user or, with a role, for a member of staff. */
export function connect(user: string, role?: string): EdgeClient {
  return new EdgeClient({ urls, token: () => developmentToken(user, role) });
}

/** developmentToken stands in for an identity provider. Only an edge in development mode issues these tokens. */
export async function developmentToken(user: string, role?: string): Promise<string> {
  for (const url of urls) {
    const request = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify({ user, role }) };
    // A token with a role needs the cookie of the printed link, also at the other edges.
    const response = await fetch(`${url}/dev/token`, { ...request, credentials: "include" }).catch(() => undefined);
    if (response?.ok) {
      return ((await response.json()) as { token: string }).token;
    }
    if (response?.status === 400) {
      throw new Error(`“${user}” is not a valid name.`);
    }
    if (response?.status === 401) {
      throw new Error("That is for staff. Open this page with the link that “make run” has printed.");
    }
    if (response) {
      throw new Error("This edge issues no development tokens. Start the game with “make run”.");
    }
  }
  throw new Error("No edge can be reached.");
}
