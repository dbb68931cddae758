import type { User } from "@rocketcycle/client";
import { useLogin } from "@rocketcycle/client/react";
import type { ReactNode } from "react";
import { accounts } from "./client";
import { Form } from "./Form";
import { BackFromProvider, Confirm, Reset } from "./Links";
import { announce, usePlace } from "./navigation";
import { Settings } from "./Settings";
import { Forgot, LogIn, SignUp } from "./SignIn";

/** Login shows its children to a user who is logged in, unless the URL's fragment asks for one of the account's forms. */
export function Login({ children }: { children?: ReactNode }) {
  const { notice } = usePlace();
  return (
    <>
      {notice && (
        <p id="notice" role="status">
          <span>{notice}</span> <button onClick={() => announce("")}>Close</button>
        </p>
      )}
      <Page>{children}</Page>
    </>
  );
}

function Page({ children }: { children?: ReactNode }) {
  const { loading, user } = useLogin(accounts);
  const { fragment } = usePlace();
  if (loading) {
    return null;
  }
  for (const [purpose, Link] of Object.entries({ confirm: Confirm, reset: Reset, provider: BackFromProvider })) {
    const token = fragment.get(purpose);
    if (token) {
      return <Link key={token} token={token} />;
    }
  }
  if (fragment.has("forgot")) {
    return <Forgot email={user?.email} />;
  }
  if (!user) {
    return fragment.has("signup") ? <SignUp /> : <LogIn />;
  }
  return (
    <>
      {user.email && !user.emailConfirmed && <Unconfirmed key={user.email} user={user} />}
      {fragment.has("settings") ? <Settings key={user.id} user={user} /> : children}
    </>
  );
}

export function LogOut({ user }: { user: User }) {
  const logOut = () => {
    announce("");
    return accounts.logOut();
  };
  return (
    <Form id="logout" button="Log out" send={logOut}>
      <span id="user">{user.name || user.email || "Logged in"}</span>
      <a href="#settings">Settings</a>
    </Form>
  );
}

/** Only an account that was imported, or that an old version has created, has an address that is not confirmed. */
function Unconfirmed({ user }: { user: User }) {
  return (
    <Form id="unconfirmed" button="Send a link" done="A link is on its way." send={() => accounts.sendConfirmation()}>
      <span>{user.email} is not confirmed yet.</span>
    </Form>
  );
}
