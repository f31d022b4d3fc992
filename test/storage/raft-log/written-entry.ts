/**
 * Generates the entries that the killed writer appends, so that the test can verify the recovered
 * log.
 */
import type { Entry } from '../../../raft/index.js';
import { command } from './fixture.js';

/** Creates an entry with a payload of 20 to about 1,500 bytes that differs from its neighbours. */
export function writtenEntry(id: number, index: number): Entry {
  const length = 20 + ((id * 7 + index * 131) % 1_500);
  return command(
    index,
    1,
    `${id}/${index} `.padEnd(length, String.fromCharCode(97 + (index % 26))),
  );
}
