/** `<walser-inbox>`: the user's notices as they arrive, and the user's settings. */

import { announceChange, apiUrl, escaped, type Me, type Notice, type NoticePage, withdrawal } from "./api";
import { type Child, checkbox, h } from "./dom";
import { LABEL_ATTRIBUTES, WalserElement } from "./element";
import type { Label } from "./labels";

const PAGE = 20;
/** The broker sends an event every 25 seconds, so a longer silence means a dead connection. */
const SILENCE_MS = 60_000;
const RECONNECT_MS_MAX = 30_000;

/** Resolves a notice's page against the document. Any scheme other than HTTP could run a script. */
function link(page?: string | null): string | undefined {
  const url = page && URL.canParse(page, document.baseURI) ? new URL(page, document.baseURI) : undefined;
  return url && /^https?:$/.test(url.protocol) ? url.href : undefined;
}

export class Inbox extends WalserElement {
  static observedAttributes = ["token", ...LABEL_ATTRIBUTES];

  /** Newest first. Undefined until the first page is there. */
  #notices?: Notice[];
  #hasOlder = false;
  #unread = 0;
  /** Counts the stream's counts. An answer that one of them has overtaken is stale. */
  #counts = 0;
  #loads = 0;
  /** What the stream has brought since the last load began. */
  #arrived: Notice[] = [];
  #source?: EventSource;
  #timer?: number;
  #failures = 0;
  #showsSettings = false;

  protected reset(): void {
    this.#disconnect();
    this.#notices = undefined;
    this.#arrived = [];
    this.#hasOlder = false;
    this.#unread = this.#failures = 0;
  }

  protected start(): void {
    this.#connect();
    this.refresh();
  }

  protected refresh(): void {
    if (this.#showsSettings) this.loadMe().catch(() => {});
  }

  protected override expire(): void {
    this.#disconnect();
    super.expire();
  }

  #disconnect(): void {
    this.#source?.close();
    clearTimeout(this.#timer);
  }

  /** Loads the list after the stream has opened, so that no notice falls between the two. */
  #connect(): void {
    const source = new EventSource(apiUrl(`me/stream?token=${escaped(this.userToken)}`));
    this.#source = source;
    const watch = () => {
      clearTimeout(this.#timer);
      this.#timer = window.setTimeout(() => this.#reconnect(), SILENCE_MS);
    };
    const on = <T>(name: string, handle: (data: T) => unknown) =>
      source.addEventListener(name, ({ data }) => {
        watch();
        handle(JSON.parse(data));
      });
    const load = () =>
      this.#load().then(
        () => {
          this.#failures = 0;
          this.refresh();
          this.draw();
        },
        () => source.readyState === source.CLOSED || this.#reconnect(),
      );
    const count = (unread: number) => {
      this.#counts++;
      this.#setUnread(unread);
    };
    on<NoticePage>("ready", ({ unread }) => {
      count(unread);
      load();
    });
    on<NoticePage>("unread", ({ unread }) => {
      // The user has read notices elsewhere, and the event does not say which.
      const isStale = unread < this.#unread || unread < (this.#notices ?? []).filter((it) => !it.read).length;
      count(unread);
      if (isStale) load();
    });
    on<Notice>("message", (notice) => {
      this.#arrived.push(notice);
      if (this.#notices) this.#show([...this.#notices, notice]);
    });
    source.addEventListener("idle", watch);
    source.addEventListener("expired", () => this.expire());
    source.onerror = () => this.#reconnect();
    watch();
  }

  /** A browser gives up on a stream after an HTTP error, and hides the status. Loading the list reveals an ended token. */
  #reconnect(): void {
    this.#disconnect();
    const pauseMs = Math.min(1000 * 2 ** this.#failures++, RECONNECT_MS_MAX) * (0.5 + Math.random() / 2);
    this.#timer = window.setTimeout(() => this.#connect(), pauseMs);
    this.#load().catch(() => this.draw());
  }

  /** Loads as far back as the list reaches, or with `extra` 1, one page further. */
  async #load(extra = 0): Promise<void> {
    const load = ++this.#loads;
    const counts = this.#counts;
    const oldest = (this.#notices?.at(-1)?.position ?? Infinity) - extra;
    const notices = extra ? [...(this.#notices ?? [])] : [];
    let before = notices.at(-1)?.position;
    let page: NoticePage;
    this.#arrived = [];
    do {
      page = await this.call("GET", `me/inbox?limit=${PAGE}${before === undefined ? "" : `&before=${before}`}`);
      if (load !== this.#loads) return;
      notices.push(...page.items);
      before = page.next ?? undefined;
    } while (!extra && before !== undefined && before > oldest);
    this.#hasOlder = before !== undefined;
    if (counts === this.#counts) this.#setUnread(page.unread);
    this.#show([...this.#arrived, ...notices]);
  }

  /** Of two notices with one id, the later one counts. */
  #show(notices: Notice[]): void {
    const newest = this.#notices ? (this.#notices[0]?.position ?? -1) : Infinity;
    this.#notices = [...new Map(notices.map((it) => [it.id, it])).values()].sort((a, b) => b.position - a.position);
    const fresh = this.#notices.filter((it) => it.position > newest).reverse();
    this.draw();
    for (const notice of fresh) this.fire("notice", notice);
    if (fresh.length > 0) announceChange();
  }

  #setUnread(unread: number): void {
    if (unread === this.#unread) return;
    this.#unread = unread;
    this.draw();
    this.fire("unread", { unread });
  }

  #markRead(notices: Notice[], which: object): Promise<void> {
    return this.act(async () => {
      const counts = this.#counts;
      const { unread } = await this.call<NoticePage>("POST", "me/inbox/read", which);
      for (const notice of notices) notice.read = true;
      if (counts === this.#counts) this.#setUnread(unread);
    });
  }

  protected view(): Child[] {
    const notices = this.#notices;
    const showsSettings = this.#showsSettings;
    const toggle = () => {
      this.#showsSettings = !showsSettings;
      this.act(async () => showsSettings || this.loadMe());
      this.draw();
    };
    const readAll = () => notices?.[0] && this.#markRead(notices, { until: notices[0].position });
    const head = h(
      "div",
      { class: "row head" },
      h("h2", { id: "title" }, this.label("inbox")),
      h("span", { role: "status", class: this.#unread ? "badge" : "unseen" }, this.label("unread", this.#unread)),
      h(
        "span",
        { class: "row end" },
        this.#unread > 0 && !showsSettings && this.control("read-all", readAll, { class: "link" }),
        this.control("settings", toggle, {
          class: "link home",
          disabled: !this.userToken,
          "aria-expanded": `${showsSettings}`,
        }),
      ),
    );
    const list = [
      notices?.length === 0 && h("p", { class: "empty" }, this.label("empty")),
      h("ul", {}, ...(notices ?? []).map((it) => this.#notice(it))),
      this.#hasOlder && this.control("older", () => this.act(() => this.#load(1)), { class: "link older" }),
    ];
    const body = showsSettings ? (this.me ? this.#settings(this.me) : []) : list;
    return [
      h(
        "section",
        { part: "inbox", "aria-labelledby": "title" },
        head,
        this.alert() || (this.#failures > 1 && h("p", { role: "alert" }, this.label("offline"))),
        h("div", { class: showsSettings ? "body settings" : "body", key: `${showsSettings}`, tabindex: "0" }, ...body),
      ),
    ];
  }

  #time(ms: number): string {
    const style = { dateStyle: "medium", timeStyle: "short" } as const;
    try {
      return new Date(ms).toLocaleString(this.closest<HTMLElement>("[lang]")?.lang || undefined, style);
    } catch {
      // The page's `lang` is no language tag.
      return new Date(ms).toLocaleString(undefined, style);
    }
  }

  #notice(notice: Notice): Child {
    const href = link(notice.page);
    const read = () => notice.read || this.#markRead([notice], { ids: [notice.id] });
    const open = (event: Event) => {
      read();
      if (!this.fire("open", notice)) event.preventDefault();
    };
    return h(
      "li",
      { key: notice.id, part: "notice", class: notice.read ? "notice" : "notice new" },
      href ? h("a", { href, onclick: open }, notice.title) : h("strong", {}, notice.title),
      h("p", {}, notice.text),
      h(
        "div",
        { class: "row" },
        h("small", {}, this.#time(notice.sent)),
        !notice.read && this.control("read", read, { class: "link end" }),
      ),
    );
  }

  #settings({ enabled, consents, choices, waiting }: Me): Child[] {
    const row = (verb: Label, route: string, title: string, ...about: (string | null | undefined)[]) => {
      const details = about.filter(Boolean).join(" · ");
      return h(
        "li",
        { key: route, class: "row" },
        h("span", {}, title, h("small", {}, details)),
        this.control(verb, () => this.change(() => this.call("DELETE", route)), {
          class: "link end",
          "aria-label": `${this.label(verb)}: ${title}, ${details}`,
        }),
      );
    };
    const group = (name: Label, rows: Child[]) => [
      h("h3", {}, this.label(name)),
      rows.length > 0 ? h("ul", {}, ...rows) : h("small", {}, this.label("none")),
    ];
    const flip = (enabled: boolean) => this.change(() => this.call("PUT", "me/switch", { enabled }));
    const left = (credits?: number | null) => this.label(credits == null ? "repeated" : "credits", credits ?? 0);
    return [
      checkbox(enabled, flip, this.label("switch"), !enabled && h("small", {}, this.label("off"))),
      ...group(
        "waiting",
        waiting.map((it) => row("cancel", `me/messages/${it.id}`, it.title, it.item, this.#time(it.due))),
      ),
      ...group(
        "consents",
        consents.map((it) => row("withdraw", withdrawal(it.template, it.item), it.title, it.item, left(it.credits))),
      ),
      ...group(
        "choices",
        choices.map((it) => {
          const answer = this.label(it.answer === "accept" ? "accepted" : "rejected");
          return row("forget", `me/choices/${escaped(it.template)}`, it.title, answer);
        }),
      ),
    ];
  }
}
