// Asks for an access key. The URL stays, so a shared link opens after signing in.

import { useState } from "preact/hooks";
import { change, toProblem, type Problem } from "../api";
import { Failed } from "../ui/Loaded";
import { Page } from "../ui/Page";

export function SignIn() {
  const [problem, setProblem] = useState<Problem>();
  const submit = (form: HTMLFormElement) =>
    change("session/sign-in", { key: new FormData(form).get("key") }).then(
      () => location.reload(),
      (error) => setProblem(toProblem(error)),
    );
  return (
    <main class="sign-in panel">
      <img src="/icon.svg" alt="" width="40" height="40" />
      <Page title="Sign in to Braid">
        <form
          class="stack"
          onSubmit={(event) => {
            event.preventDefault();
            void submit(event.currentTarget);
          }}
        >
          <div class="field">
            <label for="key">Access key</label>
            <input
              id="key"
              name="key"
              type="password"
              placeholder="ID:SECRET"
              autocomplete="current-password"
              required
            />
          </div>
          {problem && <Failed problem={problem} />}
          <button class="primary">Sign in</button>
          <p class="muted">
            Paste the line of your key file. You can do what your key allows, and the audit log names you. An
            administrator makes a key with <code>braid access key create USER</code>.
          </p>
        </form>
      </Page>
    </main>
  );
}
