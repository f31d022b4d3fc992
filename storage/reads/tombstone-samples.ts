/**
 * A random sample of the recently deleted keys, which shows where RocksDB has many tombstones.
 *
 * An iterator skips all tombstones up to the next live key in one synchronous call. Each takes 0.4 µs,
 * or 7 µs in reverse while it is in a memtable. Only the iterator's bounds can end that call sooner,
 * so a read divides its range at sampled keys, into *segments* of about 4,000 tombstones.
 *
 * The sample affects only speed, because any key is a correct place to divide a range.
 */
import type { KeyRange, SnapshotPageOptions } from '../engine.js';
import { countKeysBelow, fromKeyText, toKeyText } from '../key-text.js';
import type { SampleFile } from './sample-file.js';

const deletesPerSample = 512;
const samplesPerSegment = 8;
/** The sample covers the last four million deletes. */
const samplesMax = 8192;
/** Longer keys are truncated, which limits the sample to 8 MiB. */
const sampleBytesMax = 1024;
/** The sample is saved only once it has at least this many new keys. */
const unsavedSamplesMin = 32;
/** The sample is saved only once new keys make up at least this share of it. */
const unsavedShareMin = 1 / 32;

export class TombstoneSamples {
  private readonly sorted: string[] = [];
  private readonly oldestFirst = new Set<string>();
  private file: SampleFile | undefined;
  private unsavedSamples = 0;

  /** Reads the sample of the engine's previous run, and saves later samples in the same file. */
  async load(file: SampleFile): Promise<void> {
    this.file = file;
    for (const text of await file.read()) this.add(text);
  }

  /** Called for every deleted key. Its hash, as `hashKey` computes it, decides whether it is sampled. */
  recordDelete(key: Uint8Array, hash: number): void {
    if (hash % deletesPerSample !== 0) return;
    this.add(toKeyText(key.subarray(0, sampleBytesMax)));
    if (++this.unsavedSamples >= Math.max(unsavedSamplesMin, this.sorted.length * unsavedShareMin))
      this.save();
  }

  /** Writes the sample in the background, if it has new keys. The engine also calls this when it closes. */
  save(): void {
    if (this.unsavedSamples > 0) this.file?.write(this.oldestFirst);
    this.unsavedSamples = 0;
  }

  private add(text: string): void {
    const { sorted, oldestFirst } = this;
    if (!oldestFirst.delete(text)) sorted.splice(countKeysBelow(sorted, text), 0, text);
    const [oldest = text] = oldestFirst.add(text);
    if (oldestFirst.size <= samplesMax) return;
    oldestFirst.delete(oldest);
    sorted.splice(countKeysBelow(sorted, oldest), 1);
  }

  /** Counts the sampled keys from `start` up to but excluding `end`, which are key texts. */
  countBetween(start: string, end: string): number {
    return countKeysBelow(this.sorted, end) - countKeysBelow(this.sorted, start);
  }

  /** Returns the sampled keys of a range. */
  listKeys(range: KeyRange): readonly Uint8Array[] {
    return this.sorted.slice(...this.locateRange(range)).map(fromKeyText);
  }

  /** Returns true if a range has a sampled key, which stands for hundreds of deletes. */
  hasAny(range: KeyRange): boolean {
    const [from, to] = this.locateRange(range);
    return from < to;
  }

  /** Returns true if a range may have more tombstones than one call on the event loop should skip. */
  hasMany(range: KeyRange): boolean {
    const [from, to] = this.locateRange(range);
    return to - from > samplesPerSegment;
  }

  /**
   * Returns the key that separates a range's first segment, in reading order, from the rest. Returns
   * undefined if the range is a single segment.
   */
  findSplitKey(range: Omit<SnapshotPageOptions, 'lengthMax'>): Uint8Array | undefined {
    const [from, to] = this.locateRange(range);
    if (to - from <= samplesPerSegment) return undefined;
    const at = range.reverse === true ? to - samplesPerSegment : from + samplesPerSegment;
    return fromKeyText(this.sorted[at] ?? '');
  }

  /** Returns the indexes [from, to) of a range's keys in `sorted`. */
  private locateRange({ start, end }: KeyRange): readonly [from: number, to: number] {
    const { sorted } = this;
    if (sorted.length === 0) return [0, 0];
    return [countKeysBelow(sorted, toKeyText(start)), countKeysBelow(sorted, toKeyText(end))];
  }
}
