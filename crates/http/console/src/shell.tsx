/** The frame around every page: navigation, keyboard shortcuts, and the choice of the page. */

import { useErrorBoundary, useLayoutEffect, useRef, useState } from "preact/hooks";
import { asError, send } from "./api/client";
import { Access } from "./pages/access";
import { Amqp } from "./pages/amqp";
import { Queue } from "./pages/amqp-queue";
import { Backlog } from "./pages/backlog";
import { Connections } from "./pages/connections";
import { DeadLetters, DeadLetterTopics } from "./pages/dead-letters";
import { Find } from "./pages/find";
import { Group } from "./pages/group";
import { Groups } from "./pages/groups";
import { Health } from "./pages/health";
import { Mirrors } from "./pages/mirrors";
import { Mqtt } from "./pages/mqtt";
import { NodeSettings, Nodes } from "./pages/nodes";
import { Notify, NotifyApps } from "./pages/notify";
import { Overview } from "./pages/overview";
import { Schemas } from "./pages/schemas";
import { Services } from "./pages/services";
import { Subject } from "./pages/subject";
import { Topic } from "./pages/topic";
import { Topics } from "./pages/topics";
import { PAGES, Palette } from "./palette";
import { useRoute } from "./route";
import { switchTheme } from "./theme";
import { Button, Heading, Problem, Toast, toast } from "./ui/basics";
import { Icon } from "./ui/icon";

export function Shell({ user }: { user: string | null }) {
  const [first, name, tab] = useRoute().segments;
  const page = first || "overview";
  // Only below AMQP is the third segment a page, that of a queue.
  const place = `${page}/${name}/${page === "amqp" && tab}`;
  const main = useRef<HTMLElement>(null);
  const [isJumping, setJumping] = useState(false);
  // biome-ignore lint/correctness/useExhaustiveDependencies: the focus moves to each new page
  useLayoutEffect(() => {
    main.current?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [place]);
  useLayoutEffect(() => {
    const onKey = (event: KeyboardEvent) => {
      if (event.key === "k" && (event.ctrlKey || event.metaKey)) {
        event.preventDefault();
        setJumping(true);
      } else if (event.key === "/" && !(event.target as Element).closest("input, textarea, select")) {
        event.preventDefault();
        main.current?.querySelector<HTMLElement>("[type=search]")?.focus();
      }
    };
    addEventListener("keydown", onKey);
    return () => removeEventListener("keydown", onKey);
  }, []);
  const logOut = () =>
    send("DELETE", "session").then(
      () => location.reload(),
      (thrown) => toast(asError(thrown).message),
    );
  return (
    <div class="shell">
      <header>
        <a class="brand" href="#/">
          <img src="icon.svg" alt="" width="28" height="28" />
          Walser
        </a>
        <Button onClick={() => setJumping(true)}>
          Go to… <kbd class="minor">Ctrl K</kbd>
        </Button>
        <nav aria-label="Pages">
          {PAGES.map(([id, title]) => (
            <a key={id} href={`#/${id}`} aria-current={id === page && "page"}>
              <Icon name={id} />
              {title}
            </a>
          ))}
        </nav>
        <div class="account">
          <Button kind="link" onClick={switchTheme}>
            Switch theme
          </Button>
          {user !== null && (
            <Button kind="link" onClick={logOut}>
              Sign out {user}
            </Button>
          )}
        </div>
      </header>
      <main ref={main} class="stack" tabIndex={-1}>
        <Content key={place} page={page} name={name} tab={tab} isOpen={user === null} />
      </main>
      {isJumping && <Palette onClose={() => setJumping(false)} />}
      <Toast />
    </div>
  );
}

function Content({ page, name, tab, isOpen }: { page: string; name?: string; tab?: string; isOpen: boolean }) {
  const [thrown] = useErrorBoundary((error) => reportError(error));
  const { vhost = "/" } = useRoute().params;
  if (thrown) return <Problem error={asError(thrown)} />;
  switch (page) {
    case "overview":
      return <Overview />;
    case "topics":
      return name ? <Topic name={name} tab={tab} /> : <Topics />;
    case "groups":
      return name ? <Group name={name} tab={tab} /> : <Groups />;
    case "backlog":
      return <Backlog tab={name} />;
    case "connections":
      return <Connections tab={name} />;
    case "find":
      return <Find tab={name} />;
    case "schemas":
      return name ? <Subject name={name} /> : <Schemas />;
    case "dead-letters":
      return name ? <DeadLetters topic={name} /> : <DeadLetterTopics />;
    case "amqp":
      return name === "queues" && tab ? (
        <Queue key={`${vhost} ${tab}`} vhost={vhost} name={tab} />
      ) : (
        <Amqp tab={name} />
      );
    case "services":
      return <Services tab={name} />;
    case "mqtt":
      return <Mqtt tab={name} />;
    case "notify":
      return name ? <Notify app={name} tab={tab} /> : <NotifyApps />;
    case "mirrors":
      return <Mirrors />;
    case "nodes":
      return name ? <NodeSettings id={name} /> : <Nodes />;
    case "access":
      return <Access tab={name} isOpen={isOpen} />;
    case "health":
      return <Health />;
    default:
      return <Heading title="There is no such page" parent={["Overview", "#/"]} />;
  }
}
