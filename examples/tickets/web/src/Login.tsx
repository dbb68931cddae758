import type { User } from "@rocketcycle/client";
import { useLogin } from "@rocketcycle/client/react";
import { useSyncExternalStore } from "react";
import { accounts } from "./client";
import { Form } from "./Form";

/** Login shows the form that the user needs, if any. The URL's fragment selects it, as in the links of the mails. */
export function Login() {
  const { loading, user } = useLogin(accounts);
  const fragment = new URLSearchParams(useSyncExternalStore(onHashChange, () => location.hash).slice(1));
  const resetToken = fragment.get("reset");
  const confirmToken = fragment.get("confirm");
  if (resetToken) {
    return <Reset token={resetToken} />;
  }
  if (loading) {
    return null;
  }
  if (user && confirmToken) { // anyone else logs in first, which keeps the fragment
    return <Confirm token={confirmToken} />;
  }
  if (user) {
    return user.email && !user.emailConfirmed ? <Unconfirmed user={user} /> : null;
  }
  if (fragment.has("signup")) {
    return <SignUp />;
  }
  return fragment.has("forgot") ? <Forgot /> : <LogIn />;
}

export function LogOut({ user }: { user: User }) {
  return (
    <Form id="logout" button="Log out" send={() => accounts.logOut()}>
      <span id="user">{user.name || user.email}</span>
    </Form>
  );
}

function LogIn() {
  return (
    <section className="login">
      <h2>Log in</h2>
      <Form id="login" button="Log in" send={(field) => accounts.logIn(field("email"), field("password"))}>
        <Email />
        <label>Password <input name="password" type="password" autoComplete="current-password" required /></label>
      </Form>
      <nav><a href="#signup">Sign up</a> <a href="#forgot">Forgot your password?</a></nav>
    </section>
  );
}

function SignUp() {
  const signUp = (email: string, password: string) => accounts.signUp({ email, password }).then(clearFragment);
  return (
    <section className="login">
      <h2>Sign up</h2>
      <Form id="signup" button="Sign up" send={(field) => signUp(field("email"), field("password"))}>
        <Email />
        <NewPassword />
      </Form>
      <nav><a href="#">Log in instead</a></nav>
    </section>
  );
}

function Forgot() {
  const done = "If this address has an account, a link is on its way.";
  return (
    <section className="login">
      <h2>Reset your password</h2>
      <Form id="forgot" button="Send a link" done={done} send={(field) => accounts.sendReset(field("email"))}>
        <Email />
      </Form>
      <nav><a href="#">Log in instead</a></nav>
    </section>
  );
}

function Reset({ token }: { token: string }) {
  return (
    <section className="login">
      <h2>Choose a new password</h2>
      <Form id="reset" button="Save" send={(field) => accounts.reset(token, field("password")).then(clearFragment)}>
        <NewPassword />
      </Form>
      <nav><a href="#forgot">Ask for a new link</a></nav>
    </section>
  );
}

/** Confirm waits for a click, because a link works only once, and an effect may run twice. */
function Confirm({ token }: { token: string }) {
  return (
    <section className="login">
      <h2>Confirm your address</h2>
      <Form id="confirm" button="Confirm" done="Your address is confirmed." send={() => accounts.confirm(token)} />
      <nav><a href="#">Continue</a></nav>
    </section>
  );
}

function Unconfirmed({ user }: { user: User }) {
  return (
    <Form id="unconfirmed" button="Send a new link" done="A link is on its way." send={() => accounts.sendConfirmation()}>
      <span>{user.email} is not confirmed yet.</span>
    </Form>
  );
}

function Email() {
  return <label>E-mail address <input name="email" type="email" autoComplete="username" required /></label>;
}

function NewPassword() {
  return (
    <label>
      Password, of at least 8 characters
      <input name="password" type="password" autoComplete="new-password" minLength={8} required />
    </label>
  );
}

function onHashChange(changed: () => void) {
  addEventListener("hashchange", changed);
  return () => removeEventListener("hashchange", changed);
}

function clearFragment() {
  location.replace("#");
}
