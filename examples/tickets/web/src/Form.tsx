import { CommittedError, EdgeError, UnknownOutcomeError } from "@rocketcycle/client";
import { type ReactNode, useState, useTransition } from "react";

interface Props {
  id?: string;
  button: string;
  /** Sends the request. `field` returns the value of the input with a name. */
  send: (field: (name: string) => string) => Promise<unknown>;
  /** The message after a success. */
  done?: string;
  children?: ReactNode;
}

/** Form sends a request, and shows its outcome. The client retries the request, which takes effect at most once. */
export function Form({ id, button, send, done = "Done.", children }: Props) {
  const [message, setMessage] = useState("");
  const [sending, startSending] = useTransition();
  const submit = async (data: FormData) => {
    try {
      await send((name) => String(data.get(name)));
      setMessage(done);
    } catch (error) {
      if (error instanceof CommittedError) {
        setMessage(done); // only the response was lost
      } else if (error instanceof UnknownOutcomeError) {
        setMessage("No answer. The request may have taken effect.");
      } else {
        setMessage(error instanceof EdgeError ? error.rawMessage : String(error));
      }
    }
  };
  return (
    <form
      id={id}
      onSubmit={(event) => {
        event.preventDefault();
        const data = new FormData(event.currentTarget);
        startSending(() => submit(data));
      }}
    >
      {children}
      <button disabled={sending}>{button}</button>
      <output>{sending ? "" : message}</output>
    </form>
  );
}
