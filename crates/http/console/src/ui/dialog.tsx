/** Modal dialogs. The browser's own element keeps the focus inside, closes on Escape and returns the focus. */

import { type ComponentChildren, createContext } from "preact";
import { useContext, useLayoutEffect, useRef, useState } from "preact/hooks";
import { send } from "../api/client";
import { refresh } from "../api/hooks";
import { Button, type Children, toast } from "./basics";
import { Field, Form, type FormProps } from "./form";

const Close = createContext(() => {});

export function Dialog({ title, onClose, children }: Children & { title: string; onClose(): void }) {
  const element = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => element.current?.showModal(), []);
  return (
    <dialog ref={element} aria-label={title} onClose={onClose}>
      <h2>{title}</h2>
      <Close.Provider value={() => element.current?.close()}>{children}</Close.Provider>
    </dialog>
  );
}

interface ActionProps extends Children {
  text: string;
  /** The title of the dialog, if it says more than the button. */
  title?: string;
  kind?: "primary" | "link";
  disabled?: boolean;
}

/** A button that opens its children in a dialog. */
export function Action({ text, title, children, ...button }: ActionProps) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <Button {...button} label={title} onClick={() => setOpen(true)}>
        {text}
      </Button>
      {isOpen && (
        <Dialog title={title ?? text} onClose={() => setOpen(false)}>
          {children}
        </Dialog>
      )}
    </>
  );
}

/** The form of a dialog. If `run` returns a message, the dialog closes and the page shows the message. */
export function ActionForm({ run, ...form }: Omit<FormProps, "onSubmit"> & { run(): Promise<string | undefined> }) {
  const close = useContext(Close);
  const submit = async () => {
    const message = await run();
    if (message === undefined) return;
    close();
    toast(message);
    refresh();
  };
  return <Form {...form} onSubmit={submit} onCancel={close} />;
}

interface DeleteProps extends Children {
  name: string;
  route: string;
  next?: string;
  /** What else the deletion affects. */
  affects?: ComponentChildren;
}

/** Deletes something once its name was typed. The children say what will be lost. */
export function DeleteForm({ name, route, next, affects, children }: DeleteProps) {
  const [typed, setTyped] = useState("");
  const run = async () => {
    await send("DELETE", route);
    if (next) location.hash = next;
    return `Deleted ${name}.`;
  };
  return (
    <ActionForm verb="Delete" danger disabled={typed !== name} run={run}>
      <p>{children}</p>
      {affects}
      <Field label="Type the name to confirm" hint={name} value={typed} onValue={setTyped} />
    </ActionForm>
  );
}
