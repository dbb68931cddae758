import type { AccountOptions } from "@rocketcycle/client";
import { useAccountOptions } from "@rocketcycle/client/react";
import { accounts } from "./client";
import { Email, NewPassword, Password } from "./fields";
import { type Field, Form } from "./Form";
import { announce, go, rememberPlace } from "./navigation";

// In development, no mail is sent unless you name a server.
const whereToLook = import.meta.env.DEV ? ' In development, look at the output of "make dev".' : "";

export function LogIn({ title = "Log in" }: { title?: string }) {
  const options = useAccountOptions(accounts);
  const logIn = async (field: Field) => {
    await accounts.logIn(field("email"), field("password"));
    announce("");
  };
  return (
    <section className="login">
      <h2>{title}</h2>
      <Form id="login" button="Log in" send={logIn}>
        <label>
          {options?.namesOnly ? "Name" : "E-mail address or name"}
          <input name="email" autoComplete="username" autoCapitalize="none" required />
        </label>
        <Password />
      </Form>
      <Providers providers={options?.providers ?? []} />
      <nav><a href="#signup">Sign up</a> {options?.mail && <a href="#forgot">Cannot log in?</a>}</nav>
    </section>
  );
}

export function SignUp() {
  const options = useAccountOptions(accounts);
  if (!options) {
    return <p>Connecting…</p>;
  }
  const signUp = async (field: Field) => {
    const identity = options.namesOnly ? { name: field("name") } : { email: field("email") };
    const { confirmationSent } = await accounts.signUp({ ...identity, password: field("password") });
    if (!confirmationSent) {
      go("");
    }
  };
  return (
    <section className="login">
      <h2>Sign up</h2>
      <Form id="signup" button="Sign up" done={`A mail is on its way. Open its link to finish.${whereToLook}`} send={signUp}>
        {options.namesOnly ? <label>Name <input name="name" autoComplete="username" required /></label> : <Email />}
        <NewPassword />
      </Form>
      <Providers providers={options.providers} />
      <nav><a href="#">Log in instead</a></nav>
    </section>
  );
}

export function Forgot({ email }: { email: string | undefined }) {
  const done = `If this address has an account, a link is on its way.${whereToLook}`;
  return (
    <section className="login">
      <h2>Get a link</h2>
      <p>It lets you choose a new password, or log in after too many attempts.</p>
      <Form id="forgot" button="Send a link" done={done} send={(field) => accounts.sendReset(field("email"))}>
        <Email initial={email} />
      </Form>
      <nav><a href="#">Back</a></nav>
    </section>
  );
}

export function Providers({ providers }: Pick<AccountOptions, "providers">) {
  const signIn = (name: string) => {
    rememberPlace();
    return accounts.signInWith(name);
  };
  return providers.map(({ name, title }) => (
    <div key={name} className="provider">
      <Form id={`sign-in-${name}`} button={`Sign in with ${title}`} done="" send={() => signIn(name)} />
    </div>
  ));
}
