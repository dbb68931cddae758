import { type AccountResult, EdgeError } from "@rocketcycle/client";
import { useLogin, useWrite } from "@rocketcycle/client/react";
import { useEffect, useEffectEvent, useState } from "react";
import { accounts } from "./client";
import { Email, NewPassword, Password } from "./fields";
import { type Field, Form } from "./Form";
import { go, rememberedPlace } from "./navigation";
import { LogIn } from "./SignIn";

// These pages handle the links of the mails, and the return from an identity provider.

/** Confirm waits for a click, because a link works only once, and mail scanners open it too. */
export function Confirm({ token }: { token: string }) {
  const { user } = useLogin(accounts);
  const [needs, setNeeds] = useState<"password" | "login">();
  const confirm = async (field: Field) => {
    try {
      go("", noticeOf(await accounts.confirm(token, { password: field("password") }), "Your address is confirmed."));
    } catch (error) {
      if (error instanceof EdgeError && error.reason === "PASSWORD_REQUIRED") { // the sign-up came from another browser
        setNeeds("password");
      } else if (error instanceof EdgeError && error.reason === "NOT_LOGGED_IN") { // it is an account's new address
        setNeeds("login");
      }
      throw error;
    }
  };
  // A stranger may have asked for this link, and have used up the mails to the address.
  const startOver = async (field: Field) => {
    const result = await accounts.signUp({ email: field("email"), password: field("password"), token });
    go("", noticeOf(result, "Your address is confirmed."));
  };
  if (needs === "login" && !user) {
    return <LogIn title="Log in to confirm your address" />;
  }
  return (
    <section className="login">
      <h2>Confirm your address</h2>
      <Form id="confirm" button="Confirm" send={confirm}>
        {needs === "password" && <Password label="The password that you chose" />}
      </Form>
      {needs === "password" && (
        <>
          <h3>Or choose a new password</h3>
          <Form id="start-over" button="Sign up" send={startOver}>
            <Email />
            <NewPassword />
          </Form>
        </>
      )}
      <nav><a href={user ? "#settings" : "#signup"}>Ask for a new link</a> <a href="#">Cancel</a></nav>
    </section>
  );
}

export function Reset({ token }: { token: string }) {
  const reset = async (field: Field) => {
    go("", noticeOf(await accounts.reset(token, field("password")), "Your password is changed."));
  };
  const unlock = async () => {
    await accounts.unlock(token);
    go("", "You can log in with your password in this browser.");
  };
  return (
    <section className="login">
      <h2>Choose a new password</h2>
      <Form id="reset" button="Save" send={reset}>
        <NewPassword />
      </Form>
      <Form id="unlock" button="Keep my password, and let me log in" send={unlock} />
      <nav><a href="#forgot">Ask for a new link</a> <a href="#">Cancel</a></nav>
    </section>
  );
}

export function BackFromProvider({ token }: { token: string }) {
  const { edge } = useLogin(accounts);
  const finish = useWrite(edge, async () => go(rememberedPlace(), noticeOf(await accounts.finishProvider(token), "")));
  const start = useEffectEvent(() => finish.run()); // strict mode calls it twice, which is like a double click
  useEffect(() => start(), []);
  return (
    <section className="login" id="provider">
      <p role="status">{finish.message || "Signing in…"}</p>
      <nav><a href={rememberedPlace() || "#"}>Back</a></nav>
    </section>
  );
}

function noticeOf({ newAccount, confirmationSent }: AccountResult, otherwise: string): string {
  if (newAccount) {
    return "An earlier account used this address without confirming it, so this is a new account. " +
      "If the earlier one is yours, ask us to restore it.";
  }
  return confirmationSent ? "To add your address to this account, open the link that we have mailed to it." : otherwise;
}
