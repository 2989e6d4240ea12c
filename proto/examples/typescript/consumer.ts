// Prints a stream's records, KEY<tab>DATA, in each key's order, until it is stopped. Reports any that it has missed.
//
//   node consumer.ts ADDRESS STREAM POSITIONS_FILE
//
// It saves its positions after it has printed, so a crash may repeat each shard's last event.

import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import * as v1 from "./braid/v1/braid.ts";
import { call, connect, retry } from "./connection.ts";

// The node ends a subscription after five minutes.
const SUBSCRIPTION_TIMEOUT_MS = 330_000;
const LIST_INTERVAL_MS = 1_000;

interface Position {
  sequenceNumber: string;
  nextOffset: number;
  finished: boolean;
}

if (process.argv.length !== 5) throw new Error("usage: consumer.js ADDRESS STREAM POSITIONS_FILE");
const [address, streamName, file] = process.argv.slice(2);
const node = connect(address);
const positions = JSON.parse(existsSync(file) ? readFileSync(file, "utf8") : "{}") as Record<string, Position>;

const started = new Set<string>();
for (;;) {
  const shards = await retry(listShards);
  const listed = new Set(shards.map((shard) => shard.shardId));
  for (const shard of shards) {
    if (started.has(shard.shardId)) continue;
    // A key's older records are in the parents: one after a split, two after a merge.
    const parents = [shard.parentShardId, shard.adjacentParentShardId].filter((id) => id !== "");
    const unfinished = parents.filter((id) => !positions[id]?.finished);
    if (unfinished.some((id) => listed.has(id))) continue;
    for (const id of unfinished) {
      console.error(`missed the end of ${id}: the shard has expired`);
      positions[id] = { sequenceNumber: "", nextOffset: 0, finished: true };
    }
    started.add(shard.shardId);
    void readShard(shard); // its error ends the process
  }
  await sleep(LIST_INTERVAL_MS);
}

async function listShards(): Promise<v1.Shard[]> {
  const shards: v1.Shard[] = [];
  const request = v1.ListShardsRequest.create({ streamName });
  do {
    const page: v1.ListShardsResponse = await call(node.listShards.bind(node), request);
    shards.push(...page.shards);
    request.nextToken = page.nextToken;
  } while (request.nextToken !== "");
  return shards;
}

async function readShard(shard: v1.Shard): Promise<void> {
  const position = (positions[shard.shardId] ??= { sequenceNumber: "", nextOffset: 0, finished: false });
  while (!position.finished) await retry((onProgress) => subscribe(shard, position, onProgress));
}

async function subscribe(shard: v1.Shard, position: Position, onProgress: () => void): Promise<void> {
  const request = v1.SubscribeToShardRequest.create({
    streamName,
    shardId: shard.shardId,
    startingPosition: startingPosition(shard, position),
    reader: "example", // its name in `braid consumer lag`
  });
  for await (const event of node.subscribeToShard(request, { deadline: Date.now() + SUBSCRIPTION_TIMEOUT_MS })) {
    await handle(shard.shardId, position, event as v1.SubscribeToShardEvent);
    onProgress();
  }
}

function startingPosition(shard: v1.Shard, { sequenceNumber }: Position): Partial<v1.StartingPosition> {
  if (sequenceNumber !== "") {
    return { type: v1.ShardIteratorType.SHARD_ITERATOR_TYPE_AFTER_SEQUENCE_NUMBER, sequenceNumber };
  }
  // Unlike TRIM_HORIZON, this makes `missed` count from offset 0.
  return {
    type: v1.ShardIteratorType.SHARD_ITERATOR_TYPE_AT_SEQUENCE_NUMBER,
    sequenceNumber: shard.sequenceNumberRange!.startingSequenceNumber,
  };
}

async function handle(shardId: string, position: Position, event: v1.SubscribeToShardEvent): Promise<void> {
  if (event.missed > 0) console.error(`missed ${event.missed} records of ${shardId}`);
  let nextOffset = position.nextOffset + Number(event.missed);
  for (const record of event.records) {
    // Nodes before version 0.3.0 leave `offset` unset.
    if (record.offset !== undefined && Number(record.offset) !== nextOffset) {
      throw new Error(`expected offset ${nextOffset} of ${shardId}, got ${record.offset}`);
    }
    await print(`${record.partitionKey}\t${record.data.toString()}\n`);
    nextOffset++;
  }
  position.sequenceNumber = event.continuationSequenceNumber;
  position.nextOffset = nextOffset;
  position.finished = event.endOfShard;
  writeFileSync(`${file}.new`, JSON.stringify(positions));
  renameSync(`${file}.new`, file);
}

/** Waits until the text has left the process. With console.log, a crash would lose what a slow pipe has not taken. */
function print(text: string): Promise<void> {
  return new Promise((resolve, reject) => process.stdout.write(text, (error) => (error ? reject(error) : resolve())));
}
