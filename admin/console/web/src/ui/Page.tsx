// The frame of a page, and the small parts that all pages are made of.

import type { ComponentChildren } from "preact";
import { useEffect, useRef } from "preact/hooks";
import { visible } from "../format";

export type Tone = "good" | "warn" | "bad" | "neutral";

interface PageProps {
  title: string;
  /** A link to the list that has this page. */
  parent?: { name: string; href: string };
  badge?: ComponentChildren;
  actions?: ComponentChildren;
  children: ComponentChildren;
}

export function Page({ title, parent, badge, actions, children }: PageProps) {
  const heading = useRef<HTMLHeadingElement>(null);
  // As after a real page load: a screen reader says where the user is, and Tab starts from there.
  useEffect(() => {
    document.title = `${visible(title)} · Braid`;
    scrollTo(0, 0);
    if (document.activeElement === document.body) heading.current?.focus({ preventScroll: true });
  }, [title]);
  return (
    <>
      <div class="page-head">
        {parent && (
          <a class="parent" href={parent.href}>
            {parent.name}
          </a>
        )}
        <h1 ref={heading} tabIndex={-1}>
          {visible(title)}
        </h1>
        {badge}
        <div class="actions">{actions}</div>
      </div>
      {children}
    </>
  );
}

export function Panel(props: { title: string; aside?: ComponentChildren; children: ComponentChildren }) {
  return (
    <section class="panel" aria-label={props.title}>
      <div class="panel-head">
        <h2>{props.title}</h2>
        <div class="actions">{props.aside}</div>
      </div>
      {props.children}
    </section>
  );
}

export function Badge({ tone, children }: { tone: Tone; children: ComponentChildren }) {
  return <span class={`badge ${tone}`}>{children}</span>;
}

export function Notice({ tone, children }: { tone: Tone; children: ComponentChildren }) {
  return (
    <div class={`notice ${tone}`} role={tone === "bad" ? "alert" : undefined}>
      {children}
    </div>
  );
}

export function Stat(props: { label: string; value: string; detail?: ComponentChildren; tone?: Tone }) {
  return (
    <div class={`stat ${props.tone ?? ""}`} role="group" aria-label={props.label}>
      <span class="label">{props.label}</span>
      <strong>{props.value}</strong>
      <span class="muted">{props.detail}</span>
    </div>
  );
}

/** Labels and values. A row without a value is left out. */
export function Facts({ rows }: { rows: Record<string, ComponentChildren> }) {
  const known = Object.entries(rows).filter(([, value]) => value || value === 0);
  return (
    <dl class="facts">
      {known.map(([label, value]) => (
        <div key={label}>
          <dt>{label}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

/** A bar that illustrates the number next to it. */
export function Meter({ percent, color = "" }: { percent: number; color?: string }) {
  return (
    <span class={`meter ${color}`} aria-hidden="true">
      <span style={{ width: `${Math.min(percent, 100)}%` }} />
    </span>
  );
}

export function Tags({ tags }: { tags: Record<string, string> }) {
  return (
    <span class="chips">
      {Object.entries(tags).map(([key, value]) => (
        <span key={key} class="chip">
          {visible(value ? `${key}=${value}` : key)}
        </span>
      ))}
    </span>
  );
}
