// Tables, and pages of long ones. The page number is in the URL.

import type { ComponentChildren } from "preact";
import { number } from "../format";
import { param, setParams } from "../router";

/** A column whose name begins with `#` holds numbers. */
export function Table(props: { label: string; columns: string[]; class?: string; children: ComponentChildren }) {
  return (
    <div class="table" role="group" aria-label={props.label} tabIndex={0}>
      <table class={props.class}>
        <thead>
          <tr>
            {props.columns.map((column) => (
              <th key={column} class={column.startsWith("#") ? "number" : ""}>
                {column.replace("#", "")}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>{props.children}</tbody>
      </table>
    </div>
  );
}

/** The items of the URL's page, and the buttons for the other pages. */
export function paged<T>(items: T[], size: number): [T[], ComponentChildren] {
  const pages = Math.ceil(items.length / size);
  const page = Math.max(1, Math.min(Math.floor(Number(param("page"))) || 1, pages));
  const [start, end] = [(page - 1) * size, Math.min(page * size, items.length)];
  const pager = pages > 1 && (
    <div class="actions">
      <span class="muted">
        {number(start + 1)}–{number(end)} of {number(items.length)}
      </span>
      <button disabled={page === 1} onClick={() => setParams({ page: page - 1 })}>
        Previous
      </button>
      <button disabled={page === pages} onClick={() => setParams({ page: page + 1 })}>
        Next
      </button>
    </div>
  );
  return [items.slice(start, end), pager];
}

/** Edits the URL's parameter `filter`. */
export function FilterBox({ label }: { label: string }) {
  return (
    <input
      type="search"
      aria-label={label}
      placeholder={label}
      maxLength={256}
      value={param("filter")}
      onInput={(event) => setParams({ filter: event.currentTarget.value, page: undefined })}
    />
  );
}

export function matchesFilter(...texts: string[]): boolean {
  const filter = param("filter").trim().toLowerCase();
  return texts.some((text) => text.toLowerCase().includes(filter));
}
