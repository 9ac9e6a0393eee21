/** `<walser-subscribe>`: a button that asks for consent, shows that the user has subscribed, and cancels. */

import { type Cancelled, escaped, newKey, type Prompt, Refusal, withdrawal } from "./api";
import { type Child, checkbox, h } from "./dom";
import { LABEL_ATTRIBUTES, WalserElement } from "./element";

type Offer = Prompt["templates"][number];
type Results = Record<string, string>;

/** The pauses before repeating a consent that got no answer. */
const RETRIES_MS = [500, 2000];
/** The bounds of the wait for a message that falls due. The upper one also keeps the timer from overflowing. */
const RECHECK_MS_MIN = 3000;
const RECHECK_MS_MAX = 3_600_000;

export class Subscribe extends WalserElement {
  static observedAttributes = ["token", "templates", "item", ...LABEL_ATTRIBUTES];

  /** The dialog is open while this is set. */
  #prompt?: Prompt;
  #unchecked = new Set<string>();
  #always = false;
  /** A consent without an answer. Repeating it with the same key gives no second credit. */
  #unanswered?: { body: string; key: string };
  #timer?: number;

  get #names(): string[] {
    return this.getAttribute("templates")?.match(/[^\s,]+/g) ?? [];
  }

  get #subject(): string | null {
    return this.getAttribute("item") || null;
  }

  #own<T extends { template: string; item?: string | null }>(all: T[] = []): T[] {
    return all.filter((it) => this.#names.includes(it.template) && it.item === this.#subject);
  }

  /** A waiting message holds a credit, so it counts as a subscription. */
  get #subscriptions(): Set<string> {
    const consents = this.#own(this.me?.consents).filter((it) => it.credits !== 0);
    return new Set([...consents, ...this.#own(this.me?.waiting)].map((it) => it.template));
  }

  protected reset(): void {
    this.#prompt = this.#unanswered = undefined;
    clearTimeout(this.#timer);
  }

  protected start(): void {
    this.refresh();
  }

  protected refresh(): void {
    this.loadMe().catch(() => this.isExpired || this.#recheck(RECHECK_MS_MIN * 5));
  }

  protected override async loadMe(): Promise<void> {
    await super.loadMe();
    clearTimeout(this.#timer);
    const dues = this.#own(this.me?.waiting).map((it) => it.due - Date.now());
    if (dues.length > 0) this.#recheck(Math.max(Math.min(...dues, RECHECK_MS_MAX), RECHECK_MS_MIN));
  }

  #recheck(delayMs: number): void {
    clearTimeout(this.#timer);
    this.#timer = window.setTimeout(() => this.refresh(), delayMs);
  }

  async #ask(): Promise<void> {
    const prompt = await this.call<Prompt>("GET", `me/prompt?templates=${this.#names.map(escaped).join()}`);
    this.#unchecked.clear();
    this.#always = false;
    const answers = prompt.templates.map((it) => it.answer);
    if (!prompt.enabled || answers.includes(null)) {
      this.#prompt = prompt;
      return;
    }
    await this.#answer(prompt, () => false);
    if (answers.includes("accept")) return;
    // Nothing has changed, so the dialog says why.
    this.#prompt = prompt;
  }

  /** Sends the kept answers together with the new ones. */
  async #answer({ templates }: Prompt, accepts: (offer: Offer) => boolean): Promise<void> {
    const results: Results = Object.fromEntries(
      templates.map((it) => [it.template, it.answer ?? (accepts(it) ? "accept" : "reject")]),
    );
    const [accept = [], reject = []] = ["accept", "reject"].map((answer) =>
      Object.keys(results).filter((name) => results[name] === answer),
    );
    const item = this.#subject;
    if (accept.length + reject.length > 0) {
      Object.assign(results, await this.#consent({ accept, reject, item: item ?? undefined, always: this.#always }));
    }
    this.#closeDialog();
    this.fire("consent", { results, item });
  }

  async #consent(answers: object): Promise<Results> {
    const body = JSON.stringify(answers);
    if (this.#unanswered?.body !== body) this.#unanswered = { body, key: newKey() };
    const { key } = this.#unanswered;
    for (let attempt = 0; ; attempt++) {
      try {
        const { results } = await this.call<{ results: Results }>("POST", "me/consents", answers, key);
        this.#unanswered = undefined;
        return results;
      } catch (error) {
        const pause = RETRIES_MS[attempt];
        if (!(error instanceof Refusal && error.isUncertain && pause)) throw error;
        await this.current(new Promise((resolve) => setTimeout(resolve, pause)));
      }
    }
  }

  async #withdraw(): Promise<void> {
    const templates = [...this.#subscriptions];
    const total = { templates, item: this.#subject, cancelled: 0, too_late: 0 };
    const wasWaiting = this.#own(this.me?.waiting).length > 0;
    for (const template of templates) {
      // A button without an item withdraws the whole template.
      const answer = await this.call<Cancelled>("DELETE", withdrawal(template, this.#subject ?? undefined));
      total.cancelled += answer.cancelled;
      total.too_late += answer.too_late;
    }
    if (wasWaiting && total.too_late > 0 && total.cancelled === 0) this.problem = "too-late";
    this.fire("cancel", total);
  }

  /** Closing before removing makes the browser return the focus to the button. */
  #closeDialog(): void {
    this.root.querySelector("dialog")?.close();
    this.#prompt = undefined;
    this.draw();
  }

  protected override draw(): void {
    super.draw();
    const dialog = this.root.querySelector("dialog");
    if (dialog?.isConnected && !dialog.open) dialog.showModal();
  }

  protected view(): Child[] {
    const isOn = this.#subscriptions.size > 0;
    const tap = () => this.change(() => (isOn ? this.#withdraw() : this.#ask()));
    return [
      h(
        "div",
        { class: "row" },
        h("span", { role: "status", class: isOn ? "badge" : "unseen" }, isOn && this.label("subscribed")),
        this.control(isOn ? "cancel" : "subscribe", tap, {
          class: isOn ? "home" : "home primary",
          part: "button",
          disabled: !this.userToken,
        }),
        !this.#prompt && this.alert(),
      ),
      this.#prompt && this.#dialog(this.#prompt),
    ];
  }

  #dialog(prompt: Prompt): Child {
    const open = prompt.templates.filter((it) => it.answer === null);
    const rejected = prompt.templates.filter((it) => it.answer === "reject");
    const isAsking = prompt.enabled && open.length > 0;
    const title = isAsking ? "prompt" : !prompt.enabled ? "off" : rejected.length > 0 ? "declined" : "banned";
    const action = (
      name: "accept" | "reject" | "switch-on" | "ask-again",
      work: () => Promise<void>,
      disabled = false,
    ) =>
      this.control(name, () => this.change(work), {
        class: name !== "reject" && "primary",
        disabled,
      });
    const askAgain = async (method: string, routes: string[], body?: object) => {
      for (const route of routes) await this.call(method, route, body);
      this.#closeDialog();
      await this.#ask();
    };
    const accepts = (it: Offer) => !this.#unchecked.has(it.template);
    const choices = rejected.map((it) => `me/choices/${escaped(it.template)}`);
    const actions = isAsking
      ? [
          action("reject", () => this.#answer(prompt, () => false)),
          action("accept", () => this.#answer(prompt, accepts), !open.some(accepts)),
        ]
      : [
          this.control("close", () => this.#closeDialog()),
          title === "off" && action("switch-on", () => askAgain("PUT", ["me/switch"], { enabled: true })),
          title === "declined" && action("ask-again", () => askAgain("DELETE", choices)),
        ];
    const keep = (always: boolean) => {
      this.#always = always;
    };
    return h(
      "dialog",
      { part: "dialog", "aria-labelledby": "title", oncancel: () => this.#closeDialog() },
      h("h2", { id: "title" }, this.label(title)),
      isAsking && h("ul", {}, ...open.map((it) => this.#offer(it))),
      isAsking && checkbox(this.#always, keep, this.label("always")),
      this.alert(),
      h("div", { class: "row end" }, ...actions),
    );
  }

  #offer({ template, title, kind, labels }: Offer): Child {
    const check = (isChecked: boolean) => {
      this.#unchecked[isChecked ? "delete" : "add"](template);
      this.draw();
    };
    const about = [this.label(kind === "long_term" ? "repeated" : "once"), labels.join(", ")];
    const label = [h("strong", {}, title), h("small", {}, about.filter(Boolean).join(" · "))];
    return h("li", {}, checkbox(!this.#unchecked.has(template), check, ...label));
  }
}
