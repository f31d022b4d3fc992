/**
 * Damages the sample files at random: fuzzer.js SEED COUNT. Each result must be read, or rejected with the
 * reader's own error. It runs as a process of its own, so that its memory can be capped and measured.
 */
import { Random } from '../../raft/random.js';
import { MiB } from '../../src/runtime/bytes.js';
import { KeyRejected, RdbError } from '../../src/rdb/format.js';
import { decodeFile, readSample, sampleServers } from './samples.js';

const [seed = 1, count = 0] = process.argv.slice(2).map(Number);
const random = new Random(seed);
const files = sampleServers.map(readSample);
/** These bytes start long lengths, compressed strings, long items and opcodes. */
const specialBytes = [0, 0x3f, 0x7f, 0x80, 0x81, 0xc3, 0xf0, 0xf4, 0xf7, 0xfe, 0xff];

let [rejected, peakBytes] = [0, 0];
for (let run = 0; run < count; run++) {
  const file = Buffer.from(files[run % files.length] ?? []);
  for (let left = 1 + random.nextInt(3); left > 0; left--) {
    const [at, from] = [random.nextInt(file.length), random.nextInt(file.length)];
    if (random.nextInt(4) === 0) file.copy(file, at, from, from + random.nextInt(20));
    else file[at] = specialBytes[random.nextInt(2 * specialBytes.length)] ?? random.nextInt(256);
  }
  // Zeros switch the checksum off.
  file.fill(0, file.length - 8);
  try {
    // The files take turns between the general reader alone, and with the reader of small keys.
    const readsSmallKeys = Math.floor(run / files.length) % 4 === 3;
    await decodeFile(file, undefined, readsSmallKeys ? { onSmallKey: () => undefined } : {});
  } catch (cause) {
    if (!(cause instanceof RdbError || cause instanceof KeyRejected))
      throw new Error(`seed ${seed}, run ${run}`, { cause });
    rejected++;
  }
  // A buffer that is allocated but never written is not resident, so it is counted separately.
  const { rss, arrayBuffers } = process.memoryUsage();
  peakBytes = Math.max(peakBytes, rss, arrayBuffers);
}
console.log(JSON.stringify({ rejected, peakMiB: peakBytes / MiB }));
