import { developmentToken } from "./connect.js";
import { byId, onSubmit } from "./dom.js";
import { Game } from "./game.js";

// The user is kept per tab, so that two tabs can be two players.
const storageKey = "rpg-user";

function play(user: string): void {
  byId("user").textContent = user;
  byId("sign-in").hidden = true;
  byId("account").hidden = byId("game").hidden = false;
  new Game(user).start();
}

async function signIn(): Promise<void> {
  const user = byId<HTMLInputElement>("name").value.trim();
  try {
    await developmentToken(user);
  } catch (error) {
    byId("sign-in-error").textContent = (error as Error).message;
    return;
  }
  if (!byId("sign-in").hidden) { // a double click gets here twice
    sessionStorage.setItem(storageKey, user);
    play(user);
  }
}

onSubmit("sign-in", () => void signIn());

byId("sign-out").onclick = () => {
  sessionStorage.removeItem(storageKey);
  location.reload();
};

byId("unbuilt").remove();
const user = sessionStorage.getItem(storageKey);
if (user) {
  play(user);
} else {
  byId("sign-in").hidden = false;
  byId("name").focus();
}
