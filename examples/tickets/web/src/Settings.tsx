import type { AccountOptions, User } from "@rocketcycle/client";
import { useAccountOptions } from "@rocketcycle/client/react";
import { accounts } from "./client";
import { Email, NewPassword, Password } from "./fields";
import { type Field, Form } from "./Form";
import { go, rememberPlace } from "./navigation";
import { Providers } from "./SignIn";

/** Settings lets a user change the account. Each change needs the password or, without one, a recent sign-in. */
export function Settings({ user }: { user: User }) {
  const options = useAccountOptions(accounts);
  const providers = options?.providers ?? [];
  const proof = user.hasPassword && <Password label="Current password" />;
  const changeEmail = (field: Field) => accounts.changeEmail(field("password"), field("email"));
  const changeName = (field: Field) => accounts.changeName(field("password"), field("name"));
  const changePassword = (field: Field) => accounts.changePassword(field("password"), field("new"));
  const logOutEverywhere = async () => {
    await accounts.logOut({ everywhere: true });
    go("", "You are logged out everywhere.");
  };
  const deleteAccount = async (field: Field) => {
    await accounts.deleteAccount(field("password"));
    go("", "Your account is deleted.");
  };
  return (
    <section className="login" id="settings">
      <nav><h2>Settings</h2> <a href="#">Back</a></nav>
      {!user.hasPassword && (
        <>
          <p>You have no password, so a change needs a sign-in within the last five minutes.</p>
          <Providers providers={providers.filter(({ name }) => user.providers.includes(name))} />
        </>
      )}

      {options?.mail && !options.namesOnly && (
        <>
          <h3>E-mail address</h3>
          <p id="address">{user.email || "You have none."}</p>
          <Form id="change-email" button="Send a link" done="Open the link in the mail to that address." send={changeEmail}>
            <Email label="New address" />
            {proof}
          </Form>
        </>
      )}

      <h3>Name</h3>
      <Form id="change-name" button="Save the name" done="Your name is saved." send={changeName}>
        <label>You can log in with it too <input name="name" autoComplete="nickname" defaultValue={user.name} /></label>
        {proof}
      </Form>

      <h3>Password</h3>
      <Form id="change-password" button="Save the password" done="Your password is saved." send={changePassword}>
        {proof}
        <NewPassword name="new" label="New password" />
      </Form>
      {user.email && options?.mail && <nav><a href="#forgot">Forgot your password?</a></nav>}

      {providers.map((provider) => <Provider key={provider.name} user={user} provider={provider} />)}

      <h3>Devices</h3>
      <Form id="logout-everywhere" button="Log out everywhere" send={logOutEverywhere} />

      <h3>Delete the account</h3>
      <Form id="delete-account" button="Delete my account" send={deleteAccount}>
        {proof}
        <label><input name="sure" type="checkbox" required /> I know that this cannot be undone</label>
      </Form>
    </section>
  );
}

function Provider({ user, provider: { name, title } }: { user: User; provider: AccountOptions["providers"][number] }) {
  const connected = user.providers.includes(name);
  const toggle = (field: Field) => {
    rememberPlace();
    return connected ? accounts.disconnect(field("password"), name) : accounts.connect(field("password"), name);
  };
  return (
    <>
      <h3>{title}</h3>
      <Form id={`connect-${name}`} button={connected ? "Disconnect" : "Connect"} done="" send={toggle}>
        <span>{connected ? `You can sign in with ${title}.` : "It is not connected."}</span>
        {user.hasPassword && <Password label="Current password" />}
      </Form>
    </>
  );
}
