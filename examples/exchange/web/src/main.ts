import { EdgeClient } from "@rocketcycle/client";
import { startTerminal } from "./terminal.js";
import { byId, notify } from "./view.js";

/** developmentToken stands in for an identity provider. Only an edge in development mode issues these tokens. */
async function developmentToken(user: string, role?: string): Promise<string> {
  const request = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify({ user, role }) };
  const response = await fetch("/dev/token", request);
  if (response.status === 401) {
    throw new Error("That is for staff. Open this page with the link that “make exchange” has printed.");
  }
  if (!response.ok) {
    throw new Error(response.status === 400 ? `“${user}” is not a valid name.` : "This edge issues no development tokens.");
  }
  return (await response.json()).token;
}

const connect = (user: string, role?: string) => new EdgeClient({ urls: [location.origin], token: () => developmentToken(user, role) });

/** Without a token, the page is an anonymous user: it sees the markets, but cannot trade. */
let stop = startTerminal(new EdgeClient({ urls: [location.origin] }));

async function signIn(user: string): Promise<void> {
  try {
    await developmentToken(user);
  } catch (error) {
    notify((error as Error).message, false);
    return;
  }
  sessionStorage.setItem("user", user); // per tab, so that two tabs can be two users
  Object.assign(byId("user"), { textContent: user, title: "Sign out", onclick: signOut });
  byId("welcome").hidden = true;
  byId("funds").hidden = false;
  stop();
  stop = startTerminal(connect(user), { user, staff: connect("bank", "submitter") });
  notify(`Signed in as ${user}. Deposit adds play money.`, true);
}

function signOut(): void {
  sessionStorage.clear();
  location.reload();
}

const form = byId<HTMLFormElement>("sign-in");
form.onsubmit = (event) => {
  event.preventDefault();
  void signIn(form.user.value.trim());
};
byId("user").onclick = () => form.user.focus();
byId("unbuilt").remove();
byId("terminal").hidden = false;
const user = sessionStorage.getItem("user");
if (user) {
  void signIn(user);
}
