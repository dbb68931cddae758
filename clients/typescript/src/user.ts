/** User describes an account. */
export interface User {
  /** The user's name in owner fields. It never changes. */
  readonly id: string;
  /** Either of `email` and `name` may be empty. Both are if the user has only a provider. */
  readonly email: string;
  readonly name: string;
  readonly emailConfirmed: boolean;
  /** False if the user signs in only with providers. */
  readonly hasPassword: boolean;
  /** The names of the providers that are connected to the account. */
  readonly providers: readonly string[];
}

/** AccountOptions says which ways of signing up and in an application offers. */
export interface AccountOptions {
  /** True if a sign-up takes a name instead of an address. */
  readonly namesOnly: boolean;
  /** True if the application can mail links. */
  readonly mail: boolean;
  /** The identity providers. Show the title, and pass the name to `signInWith` or `connect`. */
  readonly providers: readonly { readonly name: string; readonly title: string }[];
}

/** AccountResult holds what the user should be told after a success. */
export interface AccountResult {
  /** True if a link has been mailed, which confirms an address. */
  readonly confirmationSent: boolean;
  /** True if the user has got a new account, because an earlier one had the address without ever confirming it. */
  readonly newAccount: boolean;
}

/** Reply is the body of a success under /auth. Each route sets only some of the fields. */
export interface Reply {
  user?: { id: string; email: string; name: string; email_confirmed: boolean; has_password?: boolean; providers?: string[] };
  access_token?: string;
  confirmation_sent?: boolean;
  notice?: string;
  url?: string;
  names_only?: boolean;
  mail?: boolean;
  providers?: AccountOptions["providers"];
}

export function userOf({ user }: Reply): User | undefined {
  return user && {
    id: user.id,
    email: user.email,
    name: user.name,
    emailConfirmed: user.email_confirmed,
    hasPassword: user.has_password ?? false,
    providers: user.providers ?? [],
  };
}

export function optionsOf(reply: Reply): AccountOptions {
  return { namesOnly: reply.names_only ?? false, mail: reply.mail ?? false, providers: reply.providers ?? [] };
}

export function resultOf(reply: Reply): AccountResult {
  return { confirmationSent: reply.confirmation_sent ?? false, newAccount: reply.notice === "NEW_ACCOUNT" };
}
