/**
 * A test process that appends to a real Raft log until it is killed: `killed-writer DIRECTORY`. It
 * synchronously prints a line `group index` for every acknowledged entry.
 */
import { writeSync } from 'node:fs';
import { RaftLog } from '../../../storage/index.js';
import { createGroup, group } from './fixture.js';
import { writtenEntry } from './written-entry.js';

const groupCount = 4;
const underWayMax = 32;

const log = await RaftLog.open({
  directory: process.argv[2] ?? '',
  segmentBytes: 200_000,
  tailBytesMax: 0,
  heldSegmentsMax: 3,
  onFailure: (error) => {
    throw error;
  },
});

for (let id = 1; id <= groupCount; id++) {
  const found = log.recovered.find((candidate) => candidate.group === group(id));
  if (found === undefined) await createGroup(log, id);
  write(id, (found?.lastIndex ?? 0) + 1);
}

/** Keeps several appends in flight. The content of an entry depends only on its group and index. */
function write(id: number, from: number): void {
  let next = from;
  const more = (): void => {
    const index = next++;
    log.append({ group: group(id), entries: [writtenEntry(id, index)] }, () => {
      writeSync(1, `${id} ${index}\n`);
      // Group 1 is never compacted, so its entries must be relocated.
      if (id > 1 && index % 64 === 0) {
        log.compact({ group: group(id), firstIndex: index - 20, appliedDurable: index });
      }
      // Group 1 also stops growing early, so that relocating its entries is worthwhile.
      if (id > 1 || index < 200) more();
    });
  };
  for (let i = 0; i < underWayMax; i++) more();
}
