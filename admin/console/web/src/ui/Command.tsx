// A command line to copy. It names this console's cluster, so it can't change another one.

import { createContext } from "preact";
import { useContext, useRef } from "preact/hooks";
import { withFlags } from "../shell";
import { announce } from "./Toast";

export const CommandFlags = createContext<string[]>([]);

export function Command({ line }: { line: string }) {
  const text = withFlags(line, useContext(CommandFlags));
  const code = useRef<HTMLElement>(null);
  const copy = async () => {
    if (code.current) getSelection()?.selectAllChildren(code.current);
    try {
      await navigator.clipboard.writeText(text);
      announce("Copied.");
    } catch {
      announce("The browser allows no copying here. The command is selected.");
    }
  };
  return (
    <div class="command">
      <code ref={code}>{text}</code>
      <button type="button" class="quiet" aria-label="Copy the command" onClick={() => void copy()}>
        Copy
      </button>
    </div>
  );
}
