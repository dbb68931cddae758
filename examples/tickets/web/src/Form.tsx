import { useWrite } from "@rocketcycle/client/react";
import type { ReactNode } from "react";
import { useEdge } from "./client";

/** Field returns the value of the input with a name, or "" if there is none. */
export type Field = (name: string) => string;

interface Props {
  id?: string;
  button: string;
  /** Sends the request. */
  send: (field: Field) => Promise<unknown>;
  /** The message after a success. */
  done?: string;
  children?: ReactNode;
}

/** Form sends a request once, even after a double click, and shows what has become of it. */
export function Form({ id, button, send, done = "Done.", children }: Props) {
  const write = useWrite(useEdge(), async (form: HTMLFormElement) => {
    const data = new FormData(form);
    await send((name) => (data.get(name) as string | null) ?? "");
    for (const input of form.querySelectorAll<HTMLInputElement>("input[type=password]")) {
      input.value = ""; // or the next person at this screen could use it
    }
  });
  return (
    <form
      id={id}
      onSubmit={(event) => {
        event.preventDefault();
        write.run(event.currentTarget);
      }}
    >
      {children}
      <button disabled={write.busy}>{button}</button>
      <output className={write.state}>{write.state === "done" ? done : write.message}</output>
    </form>
  );
}
