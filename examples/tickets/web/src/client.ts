import { Accounts } from "@rocketcycle/client";

// This file has no components, so a hot update keeps the login and its connection.
export const accounts = new Accounts();
