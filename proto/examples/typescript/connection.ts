// Connects to a node, and retries calls.

import { readFileSync } from "node:fs";
import { isIP } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { checkServerIdentity } from "node:tls";
import * as grpc from "@grpc/grpc-js";
import { BraidClient, ErrorDetail } from "./braid/v1/braid.ts";
import { Status } from "./google/rpc/status.ts";

const CALL_TIMEOUT_MS = 30_000;
// These take about two minutes, which outlasts an election or a node's restart.
const ATTEMPTS_MAX = 100;

/** BRAID_CA names a CA file for TLS, BRAID_KEY is an access key (ID:SECRET), and USE_GZIP=1 compresses requests. */
export function connect(address: string): BraidClient {
  const options: grpc.ChannelOptions = {};
  if (process.env.USE_GZIP === "1") {
    options["grpc.default_compression_algorithm"] = grpc.compressionAlgorithms.gzip;
  }
  const verify: grpc.VerifyOptions = {};
  const host = address.replace(/:\d+$/, "").replace(/^\[(.*)\]$/, "$1");
  if (process.env.BRAID_CA && isIP(host)) {
    // grpc-js would send the address as TLS's server name, which Node.js refuses. The certificate must still name it.
    options["grpc.ssl_target_name_override"] = "unnamed.invalid";
    verify.checkServerIdentity = (_, certificate) => checkServerIdentity(host, certificate);
  }
  return new BraidClient(address, credentials(verify, process.env.BRAID_CA, process.env.BRAID_KEY), options);
}

function credentials(verify: grpc.VerifyOptions, caFile?: string, key?: string): grpc.ChannelCredentials {
  if (!caFile) {
    if (key) throw new Error("BRAID_KEY needs BRAID_CA: without TLS, the secret would travel in clear text");
    return grpc.credentials.createInsecure();
  }
  const tls = grpc.credentials.createSsl(readFileSync(caFile), null, null, verify);
  if (!key) return tls;
  const metadata = new grpc.Metadata();
  metadata.set("authorization", `Basic ${Buffer.from(key).toString("base64")}`);
  return tls.compose(grpc.credentials.createFromMetadataGenerator((_, done) => done(null, metadata)));
}

type Method<Request, Response> = (
  request: Request,
  metadata: grpc.Metadata,
  options: grpc.CallOptions,
  done: (error: grpc.ServiceError | null, response: Response) => void,
) => unknown;

/** Makes one unary call, with a deadline: gRPC has none by default. */
export function call<Request, Response>(method: Method<Request, Response>, request: Request): Promise<Response> {
  return new Promise((resolve, reject) => {
    const options = { deadline: Date.now() + CALL_TIMEOUT_MS };
    method(request, new grpc.Metadata(), options, (error, response) => (error ? reject(error) : resolve(response)));
  });
}

/** A failure after which another attempt can succeed. */
export class RetryableError extends Error {
  readonly retryAfterMs: number;

  constructor(message: string, retryAfterMs: number) {
    super(message);
    this.retryAfterMs = retryAfterMs;
  }
}

/**
 * Repeats `attempt` while its error is retryable, even if the outcome is unknown. So `attempt` must be idempotent.
 * A long attempt calls `onProgress`, so that earlier failures no longer count.
 */
export async function retry<Result>(attempt: (onProgress: () => void) => Promise<Result>): Promise<Result> {
  for (let attempts = 1; ; attempts++) {
    try {
      return await attempt(() => (attempts = 1));
    } catch (error) {
      const waitMs = retryAfterMs(error as Error);
      if (waitMs === undefined || attempts === ATTEMPTS_MAX) throw error;
      console.error(`retrying: ${(error as Error).message}`);
      await sleep(waitMs + Math.random() * 50 * attempts);
    }
  }
}

/** The minimum wait before a retry, or undefined if a retry can't succeed. */
function retryAfterMs(error: Error & Partial<grpc.StatusObject>): number | undefined {
  if (error instanceof RetryableError) return error.retryAfterMs;
  const status = error.metadata?.get("grpc-status-details-bin")[0];
  if (status) {
    const detail = ErrorDetail.decode(Status.decode(status as Buffer).details[0].value);
    return detail.retryable ? detail.retryAfterMs : undefined;
  }
  // No node has responded.
  const isTransient = error.code === grpc.status.UNAVAILABLE || error.code === grpc.status.DEADLINE_EXCEEDED;
  return isTransient ? 0 : undefined;
}
