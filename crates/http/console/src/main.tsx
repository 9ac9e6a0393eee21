/** Starts the console, with a login if the broker asks for one. */

import { render } from "preact";
import { useEffect } from "preact/hooks";
import { LOGGED_OUT, send } from "./api/client";
import { refresh, useResource } from "./api/hooks";
import type { Session } from "./api/types";
import { Shell } from "./shell";
import { restoreTheme } from "./theme";
import { Heading, Problem } from "./ui/basics";
import { Field, Form, useFields } from "./ui/form";

function App() {
  const { data: session, error } = useResource<Session>("session", { polls: false });
  useEffect(() => {
    // Loading the page anew drops everything that the last user saw, and keeps the address.
    addEventListener(LOGGED_OUT, () => location.reload(), { once: true });
  }, []);
  if (!session) return <Problem error={error} />;
  if (!session.login_required) return <Shell user={null} />;
  return session.user === null ? <Login /> : <Shell key={session.user} user={session.user} />;
}

function Login() {
  const [login, bind] = useFields({ user: "", password: "" });
  return (
    <main class="card login stack">
      <img src="icon.svg" alt="Walser" width="40" height="40" />
      <Heading title="Sign in" />
      <p class="muted">Use the same user and password as for a Kafka client.</p>
      <Form verb="Sign in" onSubmit={() => send("POST", "session", login).then(refresh)}>
        <Field label="User" required autocomplete="username" {...bind("user")} />
        <Field label="Password" type="password" required autocomplete="current-password" {...bind("password")} />
      </Form>
    </main>
  );
}

restoreTheme();
render(<App />, document.body);
