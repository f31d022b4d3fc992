/** Represents engine keys as latin1 strings, which sort like their bytes and can be keys of a Map. */
import { asBuffer } from './buffers.js';

export const toKeyText = (key: Uint8Array): string => asBuffer(key).toString('latin1');
export const fromKeyText = (text: string): Buffer => Buffer.from(text, 'latin1');

/** Counts the keys that are less than `bound`, by binary search. */
export function countKeysBelow(sortedKeys: readonly string[], bound: string): number {
  let [low, high] = [0, sortedKeys.length];
  while (low < high) {
    const middle = (low + high) >>> 1;
    if ((sortedKeys[middle] ?? '') < bound) low = middle + 1;
    else high = middle;
  }
  return low;
}
