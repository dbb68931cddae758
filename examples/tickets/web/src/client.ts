import { Accounts } from "@rocketcycle/client";
import { useLogin } from "@rocketcycle/client/react";

// This file has no components, so a hot update keeps the login and its connection.
export const accounts = new Accounts();

/** useEdge returns the client that acts for the current user. */
export const useEdge = () => useLogin(accounts).edge;
