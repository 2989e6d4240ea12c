// The bar above every page: navigation, keyboard shortcuts, theme, and who is signed in.

import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import { change, toProblem } from "../api";
import { sentence } from "../format";
import { navigate } from "../router";
import { Dialog } from "./Dialog";
import { announce } from "./Toast";

const SECTIONS = [
  { name: "Cluster", href: "/", key: "c", paths: /^\/$/ },
  { name: "Streams", href: "/streams", key: "s", paths: /^\/stream/ },
  { name: "Schemas", href: "/schemas", key: "m", paths: /^\/(schema|reference)/ },
  { name: "SQL", href: "/sql", key: "q", paths: /^\/sql/ },
  { name: "Dashboards", href: "/dashboards", key: "b", paths: /^\/dashboard/ },
  { name: "Consumers", href: "/consumers", key: "o", paths: /^\/consumer/ },
  { name: "Pipelines", href: "/pipelines", key: "p", paths: /^\/pipeline/ },
  { name: "Devices", href: "/devices", key: "d", paths: /^\/device/ },
];

const THEMES = ["system", "light", "dark"];

export function Header({ path, keyId }: { path: string; keyId?: string | null }) {
  const [showsHelp, setShowsHelp] = useState(false);
  useEffect(() => listenForShortcuts(() => setShowsHelp(true)), []);
  const signOut = () =>
    change("session/sign-out", {}).then(
      () => {
        sessionStorage.clear();
        location.reload();
      },
      (error) => announce(sentence(toProblem(error).message)),
    );
  return (
    <header class="top">
      <a class="skip" href="#main">
        Skip to content
      </a>
      <a class="brand" href="/">
        <img src="/icon.svg" alt="" width="22" height="22" />
        Braid
      </a>
      <nav aria-label="Sections">
        {SECTIONS.map(({ name, href, paths }) => (
          <a key={href} href={href} aria-current={paths.test(path) ? "page" : undefined}>
            {name}
          </a>
        ))}
      </nav>
      <div class="tools">
        <button class="quiet wide-only" onClick={() => setShowsHelp(true)}>
          Shortcuts
        </button>
        <ThemeButton />
        {keyId && (
          <button class="quiet" title={`Signed in with the key ${keyId}`} onClick={() => void signOut()}>
            Sign out
          </button>
        )}
      </div>
      {showsHelp && <Shortcuts onClose={() => setShowsHelp(false)} />}
    </header>
  );
}

function ThemeButton() {
  const [theme, setTheme] = useState(localStorage.getItem("theme") ?? "system");
  useLayoutEffect(() => {
    document.documentElement.dataset.theme = theme;
    localStorage.setItem("theme", theme);
  }, [theme]);
  return (
    <button class="quiet" onClick={() => setTheme(THEMES[THEMES.indexOf(theme) + 1] ?? "system")}>
      Theme: {theme}
    </button>
  );
}

function Shortcuts({ onClose }: { onClose: () => void }) {
  const shortcuts = [
    ...SECTIONS.map(({ key, name }) => [`g ${key}`, `Go to ${name}`]),
    ["/", "Focus the filter"],
    ["← →", "Select the next shard in the hash range"],
    ["Esc", "Close a dialog"],
    ["?", "Show this list"],
  ];
  return (
    <Dialog title="Keyboard shortcuts" onClose={onClose}>
      <dl class="facts">
        {shortcuts.map(([keys, effect]) => (
          <div key={keys}>
            <dt>
              <kbd>{keys}</kbd>
            </dt>
            <dd>{effect}</dd>
          </div>
        ))}
      </dl>
    </Dialog>
  );
}

function listenForShortcuts(showHelp: () => void) {
  let previous = "";
  const listener = (event: KeyboardEvent) => {
    const isTyping = (event.target as Element).closest("input, textarea, select, dialog");
    if (isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
    const section = previous === "g" && SECTIONS.find(({ key }) => key === event.key);
    const filter = event.key === "/" && document.querySelector<HTMLElement>("input[type=search]");
    previous = event.key;
    if (section) navigate(section.href);
    else if (filter) filter.focus();
    else if (event.key === "?") showHelp();
    else return;
    event.preventDefault();
  };
  addEventListener("keydown", listener);
  return () => removeEventListener("keydown", listener);
}
