// How to call the console's JSON API (admin/console/src/api).

import type { Cause, Problem, Results, SearchPage, Tail } from "./responses";

export type * from "./responses";

/** What a search and a tail have in common. */
export type Batch = Pick<SearchPage | Tail, "records" | "cursor" | "shards">;

export type Params = Record<string, string | number | undefined>;

/** Longer than the slowest response: the doctor's, when nodes are silent. */
const TIMEOUT_MS = 45_000;

export class ApiError extends Error implements Problem {
  constructor(
    override readonly cause: Cause,
    message: string,
  ) {
    super(message);
  }
}

/** `changed`: this tab has changed something. `signed-out`: the cluster wants a key. */
export const events = new EventTarget();

export function withQuery(path: string, params: Params = {}): string {
  const given = Object.entries(params).filter(([, value]) => value !== undefined && value !== "");
  const query = new URLSearchParams(given.map(([name, value]) => [name, String(value)])).toString();
  return query ? `${path}?${query}` : path;
}

export function get<T>(pathAndQuery: string, signal: AbortSignal): Promise<T> {
  return call(pathAndQuery, { signal }, new ApiError("unavailable", "the console does not respond"));
}

/** A POST that only reads. */
export function read<P extends keyof Results>(path: P, body: object, signal: AbortSignal): Promise<Results[P]> {
  return call(path, { ...posting(body), signal }, new ApiError("unavailable", "the console does not respond"));
}

export async function change<P extends string>(path: P, body: object) {
  const lost = new ApiError("unknown_outcome", "it may or may not have been done: the console does not respond");
  const result = await call<P extends keyof Results ? Results[P] : null>(path, posting(body), lost);
  events.dispatchEvent(new Event("changed"));
  return result;
}

export function toProblem(error: unknown): Problem {
  return error instanceof ApiError ? error : { cause: "internal", message: String(error) };
}

/** Asking again can't help, and the audit log would list each denial. */
export function isFinal({ cause }: Problem): boolean {
  return cause === "denied" || cause === "invalid" || cause === "unauthenticated";
}

function posting(body: object): RequestInit {
  return { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body) };
}

async function call<T>(path: string, init: RequestInit, noResponse: ApiError): Promise<T> {
  const signal = AbortSignal.any([AbortSignal.timeout(TIMEOUT_MS), ...(init.signal ? [init.signal] : [])]);
  let response: Response, body: unknown;
  try {
    response = await fetch(`/api/${path}`, { ...init, signal });
    body = await response.json();
  } catch {
    throw noResponse;
  }
  if (response.ok) return body as T;
  const { cause, message } = body as Problem;
  if (cause === "unauthenticated") events.dispatchEvent(new Event("signed-out"));
  throw new ApiError(cause, message);
}
