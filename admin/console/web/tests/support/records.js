// Records for tests.

import { createHash } from "node:crypto";

const md5 = (data) => createHash("md5").update(data).digest();

/** Keys whose hashes are in the part of the range from `start` to `end`, both from 0 to 1. */
export function keysIn(start, end, count, prefix = "user-") {
  const keys = [];
  for (let n = 1000; keys.length < count; n++) {
    const position = md5(prefix + n).readUInt32BE() / 2 ** 32;
    if (position >= start && position < end) keys.push(prefix + n);
  }
  return keys;
}

/** Packs pairs of key and data as the Kinesis Producer Library does. */
export function aggregate(records) {
  const varint = (n) => (n < 128 ? [n] : [128 | (n & 127), ...varint(n >> 7)]);
  const field = (tag, bytes) => [(tag << 3) | 2, ...varint(bytes.length), ...bytes];
  const keys = records.flatMap(([key]) => field(1, Buffer.from(key)));
  const parts = records.flatMap(([, data], index) => field(3, [8, ...varint(index), ...field(3, Buffer.from(data))]));
  const message = Buffer.from([...keys, ...parts]);
  return Buffer.concat([Buffer.from("f3899ac2", "hex"), message, md5(message)]);
}
