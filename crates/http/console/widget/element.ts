/** What both elements share: the token, labels, errors and drawing. An answer for an earlier token is never shown. */

import { announceChange, changes, type Me, Refusal, readMe, request, script } from "./api";
import { type Child, h, type Props, patch } from "./dom";
import { LABELS, type Label } from "./labels";

/** The build inserts `style.css`. */
declare const STYLE: string;

/** A content security policy blocks a `<style>` element, but not a constructed sheet. */
const sheet = new CSSStyleSheet();
sheet.replaceSync(STYLE);

const EXPLAINED: Record<string, Label> = { too_late: "too-late", switched_off: "off", banned: "banned" };

export const LABEL_ATTRIBUTES = Object.keys(LABELS).map((name) => `label-${name}`);

export abstract class WalserElement extends HTMLElement {
  protected readonly root = this.attachShadow({ mode: "open" });
  protected me?: Me;
  protected problem?: Label;
  protected isBusy = false;
  protected isExpired = false;
  /** Lasts while the element stays in the document with the same attributes. */
  #session = new AbortController();
  #reads = 0;

  constructor() {
    super();
    this.root.adoptedStyleSheets = [sheet];
  }

  /** Forgets the last user's data. */
  protected abstract reset(): void;
  /** Begins to load, once there is a token. */
  protected abstract start(): void;
  /** Loads what another element, another tab or the passing of time may have changed. */
  protected abstract refresh(): void;
  protected abstract view(): Child[];

  connectedCallback(): void {
    this.#restart();
  }

  disconnectedCallback(): void {
    this.#restart();
  }

  attributeChangedCallback(name: string, old: string | null, value: string | null): void {
    if (name.startsWith("label-")) this.draw();
    else if (old !== value) this.#restart();
  }

  #restart(): void {
    this.#session.abort();
    this.#session = new AbortController();
    const { signal } = this.#session;
    this.me = this.problem = undefined;
    this.isBusy = this.isExpired = false;
    this.reset();
    // Several attributes often change together, and only the last change starts a request.
    queueMicrotask(() => {
      if (signal.aborted) return;
      this.draw();
      if (!this.isConnected || !this.userToken) return;
      const refresh = () => this.isExpired || document.hidden || this.refresh();
      changes.addEventListener("change", refresh, { signal });
      document.addEventListener("visibilitychange", refresh, { signal });
      this.start();
    });
  }

  protected get userToken(): string {
    return this.getAttribute("token") ?? "";
  }

  protected label(name: Label, count?: number): string {
    const text = this.getAttribute(`label-${name}`) ?? script.getAttribute(`label-${name}`) ?? LABELS[name];
    return text.replace("{n}", `${count}`);
  }

  /** Returns false if a listener has prevented the default. */
  protected fire(name: string, detail?: object): boolean {
    return this.dispatchEvent(
      new CustomEvent(`walser-${name}`, { detail, bubbles: true, composed: true, cancelable: true }),
    );
  }

  /** A button with a label, which looks busy while a change runs. */
  protected control(name: Label, onclick: () => unknown, props?: Props): Child {
    return h("button", { onclick, "aria-disabled": this.isBusy, ...props }, this.label(name));
  }

  protected draw(): void {
    const focused = this.root.activeElement;
    patch(this.root, this.view());
    if (focused && !focused.isConnected) this.root.querySelector<HTMLElement>(".home")?.focus();
  }

  protected alert(): Child {
    const name = this.isExpired ? "expired" : this.problem;
    return name && h("p", { role: "alert" }, this.label(name));
  }

  protected expire(): void {
    if (this.isExpired) return;
    this.isExpired = true;
    this.draw();
    this.fire("expired");
  }

  protected call<T>(method: string, route: string, body?: object, key?: string): Promise<T> {
    return this.current(request<T>(this.userToken, method, route, body, key));
  }

  /** Never settles once the session has ended, which stops the caller. */
  protected current<T>(answer: Promise<T>): Promise<T> {
    const { signal } = this.#session;
    return new Promise((resolve, reject) => {
      answer.then(
        (value) => signal.aborted || resolve(value),
        (error) => {
          if (!signal.aborted && error.status === 401) this.expire();
          // A listener of the event may have set a new token.
          if (!signal.aborted) reject(error);
        },
      );
    });
  }

  protected async loadMe(): Promise<void> {
    const read = ++this.#reads;
    const me = await this.current(readMe(this.userToken));
    if (read !== this.#reads) return;
    this.me = me;
    this.draw();
  }

  /** Does what the user asked for, and shows a failure. */
  protected async act(work: () => Promise<unknown>): Promise<void> {
    this.problem = undefined;
    try {
      await work();
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      this.problem = EXPLAINED[error.code] ?? "failed";
      this.fire("error", { status: error.status, code: error.code, message: error.message });
    }
    this.draw();
  }

  /** Acts, and then updates every element of the page. Ignores a second tap while the first one runs. */
  protected async change(work: () => Promise<unknown>): Promise<void> {
    if (this.isBusy) return this.draw();
    this.isBusy = true;
    this.draw();
    await this.act(work);
    announceChange();
    await this.loadMe().catch(() => {});
    this.isBusy = false;
    this.draw();
  }
}
