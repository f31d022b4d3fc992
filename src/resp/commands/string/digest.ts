/** The digest of a string, as in Redis 8: its 64-bit XXH3 hash in hexadecimal. */
import type { IHasher } from 'hash-wasm';
import { KiB } from '../../../runtime/bytes.js';
import type { StringValue } from '../../../shard/values/value.js';
import { bytesPerUnit, type WorkMeter } from '../../../shard/values/work-meter.js';
import { skimString } from '../support/strings.js';

export const digestLength = 16;
const stepBytes = 256 * KiB;

/** The hash library is loaded on first use, so that it does not delay the start of a node. */
let sharedHasher: Promise<IHasher> | undefined;

export async function computeDigest(value: StringValue, work: WorkMeter): Promise<string> {
  sharedHasher ??= import('hash-wasm').then(({ createXXHash3 }) => createXXHash3());
  const hasher = await sharedHasher;
  // Other jobs use the hasher while this one yields, so each step loads and saves its own state.
  let state = hasher.init().save();
  for (let at = 0; at < value.byteLength; at += stepBytes) {
    const bytes = await skimString(value, at, at + stepBytes);
    state = hasher.load(state).update(bytes).save();
    if (work.charge(bytes.length / bytesPerUnit)) await work.pause();
  }
  return hasher.load(state).digest();
}
