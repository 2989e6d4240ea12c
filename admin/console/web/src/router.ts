// The URL is the state of a page, so every view has a link. Names are in the query: `..` is a valid name of a stream.

import { useEffect, useState } from "preact/hooks";
import { withQuery, type Params } from "./api";

export const links = {
  stream: (stream: string, shard?: number) => withQuery("/stream", { stream, shard }),
  records: (stream: string, params: Params = {}) => withQuery("/stream/records", { stream, ...params }),
  consumer: (stream: string, name: string, kind: string) => withQuery("/consumer", { stream, name, kind }),
  dashboard: (name: string) => withQuery("/dashboard", { name }),
  pipeline: (kind: string, name: string) => withQuery("/pipeline", { kind, name }),
};

/** A parameter of the current URL; empty if it has none. */
export function param(name: string): string {
  return new URLSearchParams(location.search).get(name) ?? "";
}

export function navigate(url: string, { replace = false } = {}) {
  if (replace) history.replaceState(null, "", url);
  else history.pushState(null, "", url);
  dispatchEvent(new PopStateEvent("popstate"));
}

/** The current URL with other values. Undefined removes a parameter. */
export function withParams(params: Params): string {
  return withQuery(location.pathname, { ...Object.fromEntries(new URLSearchParams(location.search)), ...params });
}

/** Changes the view without an entry in the history. */
export function setParams(params: Params) {
  navigate(withParams(params), { replace: true });
}

/** Renders the caller again when the URL changes, and follows links without loading the page anew. */
export function useLocation(): string {
  const [, setUrl] = useState(location.href);
  useEffect(() => {
    const update = () => setUrl(location.href);
    addEventListener("popstate", update);
    addEventListener("click", follow);
    return () => {
      removeEventListener("popstate", update);
      removeEventListener("click", follow);
    };
  }, []);
  return location.pathname;
}

function follow(event: MouseEvent) {
  const href = (event.target as Element).closest("a")?.getAttribute("href");
  if (!href?.startsWith("/") || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
  event.preventDefault();
  navigate(href);
}
