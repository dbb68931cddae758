import { useSyncExternalStore } from "react";

// The URL's fragment selects the form, as in the links of the mails. Browsers send a fragment to no server.

const returnKey = "return-to";
const listeners = new Set<() => void>();
let place = { fragment: new URLSearchParams(location.hash.slice(1)), notice: "" };

addEventListener("hashchange", () => announce(""));

/** usePlace returns the fragment, and the message of the form that has led here. */
export function usePlace() {
  return useSyncExternalStore(subscribe, () => place);
}

/** announce shows a message above the page, until the user moves on. */
export function announce(notice: string) {
  place = { fragment: new URLSearchParams(location.hash.slice(1)), notice };
  listeners.forEach((changed) => changed());
}

/** go replaces the fragment, so that Back does not return to a link that has been used. */
export function go(hash: string, notice = "") {
  history.replaceState(history.state, "", location.pathname + location.search + hash);
  announce(notice);
}

/** rememberPlace keeps the fragment for the return from an identity provider. */
export function rememberPlace() {
  const staysUseful = place.fragment.has("settings") || place.fragment.has("confirm");
  sessionStorage.setItem(returnKey, staysUseful ? location.hash : "");
}

export function rememberedPlace(): string {
  return sessionStorage.getItem(returnKey) ?? "";
}

function subscribe(changed: () => void) {
  listeners.add(changed);
  return () => void listeners.delete(changed);
}
