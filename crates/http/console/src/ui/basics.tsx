/** The small parts that pages are made of. */

import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import type { Resource } from "../api/hooks";

export interface Children {
  children?: ComponentChildren;
}
export type Tone = "ok" | "info" | "warning" | "critical";

interface ButtonProps extends Children {
  onClick(): unknown;
  kind?: "primary" | "danger" | "link";
  /** For screen readers, where the text alone does not say what the button acts on. */
  label?: string;
  disabled?: boolean;
}

export function Button({ kind, label, ...rest }: ButtonProps) {
  return <button type="button" class={kind} aria-label={label} {...rest} />;
}

export function Badge({ tone = "info", children }: Children & { tone?: Tone }) {
  return <span class={`badge ${tone}`}>{children}</span>;
}

export function Notice({ tone, children }: Children & { tone: Tone }) {
  return (
    <p class={`notice ${tone}`} role={tone === "critical" ? "alert" : "status"}>
      {children}
    </p>
  );
}

export function Problem({ error }: { error?: Error }) {
  return error ? <Notice tone="critical">{error.message}</Notice> : null;
}

/** Shows a resource once it is there, and says when it is stale or incomplete. */
export function Loaded<T extends object>({ of, children }: { of: Resource<T>; children(data: T): ComponentChildren }) {
  const { data, error } = of;
  if (!data) return error ? <Problem error={error} /> : <p class="loading">Loading…</p>;
  const missing = "missing_nodes" in data && Array.isArray(data.missing_nodes) ? data.missing_nodes.join(", ") : "";
  return (
    <>
      {error && <Notice tone="warning">{error.message} What you see may be out of date.</Notice>}
      {missing && <Notice tone="warning">Figures are incomplete: no answer from node {missing}.</Notice>}
      {children(data)}
    </>
  );
}

/** The title of a page, with its actions as children. */
export function Heading({
  title,
  parent,
  children,
}: Children & { title: string; parent?: [name: string, link: string] }) {
  useEffect(() => {
    document.title = `${title} · Walser`;
  }, [title]);
  return (
    <div class="heading">
      <div>
        {parent && <a href={parent[1]}>{parent[0]}</a>}
        <h1>{title}</h1>
      </div>
      <div class="row">{children}</div>
    </div>
  );
}

export function Section({ title, actions, children }: Children & { title: string; actions?: ComponentChildren }) {
  return (
    <section class="stack">
      <div class="heading">
        <h2>{title}</h2>
        <div class="row">{actions}</div>
      </div>
      {children}
    </section>
  );
}

export function Facts({ of }: { of: Record<string, ComponentChildren> }) {
  return (
    <dl class="facts">
      {Object.entries(of).map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

/** Links to the parts of a page, and the current part. The first is the default. */
type TabsProps = { base: string; query?: string; current?: string; of: Record<string, ComponentChildren> };

export function Tabs({ base, query = "", current, of }: TabsProps) {
  const tabs = Object.entries(of);
  const shown = tabs.find(([name]) => name.toLowerCase() === current) ?? tabs[0];
  return (
    <>
      <nav class="tabs" aria-label="Parts of this page">
        {tabs.map(([name]) => (
          <a key={name} href={`${base}/${name.toLowerCase()}${query}`} aria-current={name === shown?.[0] && "page"}>
            {name}
          </a>
        ))}
      </nav>
      {shown?.[1]}
    </>
  );
}

export function Empty({ command, children }: Children & { command?: string }) {
  return (
    <div class="card empty">
      <p>{children}</p>
      {command && <Command text={command} />}
    </div>
  );
}

export function Command({ text }: { text: string }) {
  return (
    <div class="command">
      <code>{text}</code>
      <Copy text={text}>Copy</Copy>
    </div>
  );
}

/** Browsers offer the clipboard only on HTTPS and on localhost. */
export function Copy({ text, children }: Children & { text: string }) {
  const copy = () =>
    navigator.clipboard.writeText(text).then(
      () => toast("Copied."),
      () => toast("The browser refused to copy."),
    );
  return isSecureContext ? (
    <Button kind="link" onClick={copy}>
      {children}
    </Button>
  ) : null;
}

export function saveFile(name: string, parts: string[]): void {
  const href = URL.createObjectURL(new Blob(parts));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  URL.revokeObjectURL(href);
}

const TOAST_MS = 8000;
let showToast: ((message: { text: string }) => void) | undefined;

/** Confirms an action for a few seconds. */
export const toast = (text: string) => showToast?.({ text });

export function Toast() {
  const [message, setMessage] = useState<{ text: string }>();
  useLayoutEffect(() => {
    showToast = setMessage;
    const timer = message && setTimeout(() => setMessage(undefined), TOAST_MS);
    return () => clearTimeout(timer);
  }, [message]);
  return (
    <div class="toast" role="status">
      {message && <p>{message.text}</p>}
    </div>
  );
}
