// Stores the lines of its input, KEY<tab>DATA, exactly once and in each key's order.
//
//   node producer.ts ADDRESS STREAM NAME < FILE
//
// A record's number is its line number. After a failure, run it again with the same NAME and FILE: it stores the rest.

import { createHash } from "node:crypto";
import { createInterface } from "node:readline";
import * as v1 from "./braid/v1/braid.ts";
import { call, connect, retry, RetryableError } from "./connection.ts";

const BATCH_RECORDS = 500;
// A shard admits all of a call's numbered records or none, so stay well below the 1 MiB that it takes in a second.
const BATCH_BYTES = 128 * 1024;

if (process.argv.length !== 5) throw new Error("usage: producer.js ADDRESS STREAM NAME < FILE");
const [address, streamName, name] = process.argv.slice(2);
const node = connect(address);

// This fences all earlier runs with the same name.
const opened = await retry<v1.OpenProducerResponse>(() =>
  call(node.openProducer.bind(node), { streamName, producer: name }),
);

let batch: v1.PutRecordsRequestEntry[] = [];
let batchBytes = 0;
let number = 0n;
for await (const line of createInterface({ input: process.stdin, crlfDelay: Infinity })) {
  number++;
  const tab = line.indexOf("\t");
  if (tab < 0) throw new Error(`line ${number} has no tab after its key`);
  const partitionKey = line.slice(0, tab);
  if (isStored(partitionKey, number)) continue;
  batch.push(v1.PutRecordsRequestEntry.create({ partitionKey, data: Buffer.from(line.slice(tab + 1)), number }));
  batchBytes += Buffer.byteLength(line);
  if (batch.length === BATCH_RECORDS || batchBytes >= BATCH_BYTES) {
    // One call at a time keeps the order. A retry repeats the whole call: the cluster appends only what it lacks.
    await retry(() => put(batch));
    batch = [];
    batchBytes = 0;
  }
}
if (batch.length > 0) await retry(() => put(batch));
node.close();

/** Whether an earlier run has stored the record. Its hash key is the MD5 of its key, as a big-endian number. */
function isStored(partitionKey: string, number: bigint): boolean {
  const hashKey = BigInt(`0x${createHash("md5").update(partitionKey).digest("hex")}`);
  return opened.stored.some((stored) => {
    const { startingHashKey, endingHashKey } = stored.hashKeyRange!;
    return BigInt(startingHashKey) <= hashKey && hashKey <= BigInt(endingHashKey) && number <= stored.number;
  });
}

/** Makes one attempt, which fails unless all records are appended. */
async function put(records: v1.PutRecordsRequestEntry[]): Promise<void> {
  const request = v1.PutRecordsRequest.create({ streamName, records, producer: { name, epoch: opened.epoch } });
  const response: v1.PutRecordsResponse = await call(node.putRecords.bind(node), request);
  const failures = response.records.filter((result) => result.outcome !== v1.Outcome.OUTCOME_APPENDED);
  if (failures.length === 0) return;
  // Nodes before version 0.3.0 leave `retryable` unset.
  const permanent = failures.find((result) => result.retryable === false);
  if (permanent) throw new Error(permanent.errorMessage);
  throw new RetryableError(failures[0].errorMessage, Math.max(...failures.map((result) => result.retryAfterMs)));
}
