/**
 * Finds the most used keys by random sampling into a Space-Saving summary. The summary has a fixed
 * number of counters. A key without a counter takes over the lowest one, and inherits its rank.
 *
 * Invariant: a key with more than 1/256 of a window's sampled operations has a counter at its end.
 * For example, a key that gets 5 % of the requests is found among any number of other keys.
 *
 * A node samples the requests of its own clients, and not those that other nodes forward. Sampling
 * in the replicas would count a job again at each conflict, and a pipeline of INCRs only once,
 * because those are merged into one write.
 */
import type { HotKey, HotKeyLoad, HotKeysReply } from '../../proto/messages.js';
import { toMapKey } from '../runtime/bytes.js';
import type { Clock } from '../runtime/clock.js';

/** The rates of slots and keys are computed over windows of this length. */
export const loadWindowMs = 10_000;
/** The Space-Saving summary of hot keys tracks at most this many keys. */
const countersMax = 256;
/**
 * A window first samples every operation, so that a light load is counted exactly. The mean
 * distance between two samples doubles after each run of this many samples.
 */
const samplesPerPeriod = 256;
/** Under a heavy load, one in this many operations is sampled. */
const periodMax = 64;
/** A key with fewer samples was probably sampled by chance, so its rate is not estimated. */
const samplesMin = 3;

export interface KeySample {
  /** The key as it is stored, which includes the prefix of a numbered Redis database. */
  readonly key: Uint8Array;
  readonly isWrite: boolean;
  /** The number of operations that the sample stands for. */
  readonly weight: number;
}

/** Takes samples in two steps, so that a caller builds a key only if it is sampled. */
export interface SampleSink {
  /** Returns the weight with which the caller must add the next operation, or 0 to skip it. */
  drawWeight(): number;
  add(sample: KeySample): void;
}

export interface KeySamplerOptions {
  readonly clock: Pick<Clock, 'monotonicMs'>;
  readonly findShard: (key: Uint8Array) => number;
  /** The key size limit. The sampler ignores longer keys, which bounds its memory. */
  readonly keyBytesMax: number;
}

interface Counter {
  readonly name: string;
  shard: number;
  /** `reads`, `writes` and `samples` cover only the time since the key got this counter. */
  reads: number;
  writes: number;
  samples: number;
  /** The counter's position in `Summary.counters` and `Summary.ranks`. */
  readonly index: number;
}

/** A Space-Saving summary counts the keys that were sampled in one time window. */
class Summary {
  readonly counters: Counter[] = [];
  readonly operationsByShard = new Map<number, number>();
  /** A counter's rank is the weight of all samples that it has received, for any key. */
  private readonly ranks = new Float64Array(countersMax);
  private readonly countersByName = new Map<string, Counter>();

  add({ key, isWrite, weight }: KeySample, shard: number): void {
    const name = toMapKey(key);
    const counter = this.countersByName.get(name) ?? this.takeLowestCounter(name);
    counter.shard = shard;
    counter.samples++;
    if (isWrite) counter.writes += weight;
    else counter.reads += weight;
    this.ranks[counter.index] = (this.ranks[counter.index] ?? 0) + weight;
    this.operationsByShard.set(shard, (this.operationsByShard.get(shard) ?? 0) + weight);
  }

  private takeLowestCounter(name: string): Counter {
    const { ranks } = this;
    let index = 0;
    let lowest = Infinity;
    for (let at = 0; at < countersMax; at++) {
      const rank = ranks[at] ?? 0;
      if (rank >= lowest) continue;
      lowest = rank;
      index = at;
    }
    const evicted = this.counters[index];
    if (evicted !== undefined) this.countersByName.delete(evicted.name);
    const counter = { name, shard: 0, reads: 0, writes: 0, samples: 0, index };
    this.counters[index] = counter;
    this.countersByName.set(name, counter);
    return counter;
  }
}

export class KeySampler implements SampleSink {
  private readonly options: KeySamplerOptions;
  private windowStartMs: number;
  private current = new Summary();
  private previous = new Summary();
  private samplesInWindow = 0;
  /** The mean number of operations per sample, which is also the weight of the next sample. */
  private period = 1;
  private operationsUntilSample = 1;
  /** The state of a xorshift generator. Its fixed seed keeps simulated nodes deterministic. */
  private randomState = 0x2545_f491;

  constructor(options: KeySamplerOptions) {
    this.options = options;
    this.windowStartMs = options.clock.monotonicMs();
  }

  /** Counts one operation on a key. */
  count(key: Uint8Array, isWrite: boolean): void {
    const weight = this.drawWeight();
    if (weight > 0) this.add({ key, isWrite, weight });
  }

  drawWeight(): number {
    if (--this.operationsUntilSample > 0) return 0;
    this.rotateWindow();
    const weight = this.period;
    if (++this.samplesInWindow % samplesPerPeriod === 0)
      this.period = Math.min(periodMax, 2 * weight);
    this.operationsUntilSample = this.drawDistance();
    return weight;
  }

  add(sample: KeySample): void {
    const { keyBytesMax, findShard } = this.options;
    if (sample.key.length === 0 || sample.key.length > keyBytesMax) return;
    this.current.add(sample, findShard(sample.key));
  }

  /** Returns the rates of the last complete window, with the busiest key first. */
  readRates(): HotKeysReply {
    const keys = this.listReliableCounters().map(({ name, shard, reads, writes }): HotKey => ({
      key: Buffer.from(name, 'latin1'),
      shardId: shard,
      readsPerSecond: toRate(reads),
      writesPerSecond: toRate(writes),
    }));
    const shards = Array.from(this.previous.operationsByShard, ([shardId, operations]) => ({
      shardId,
      operationsPerSecond: toRate(operations),
    }));
    return { keys, shards };
  }

  /** Describes the busiest key of the last complete window, without its name. */
  describeHottest(): HotKeyLoad | undefined {
    const [hottest] = this.listReliableCounters();
    if (hottest === undefined) return undefined;
    const operations = hottest.reads + hottest.writes;
    const ofShard = this.previous.operationsByShard.get(hottest.shard) ?? 0;
    // A key that has moved during the window can have more operations than its new shard.
    const share = Math.min(1, operations / ofShard);
    return { shardId: hottest.shard, operationsPerSecond: toRate(operations), share };
  }

  /** Lists the counters that are exact or have enough samples, in descending order. */
  private listReliableCounters(): readonly Counter[] {
    this.rotateWindow();
    return this.previous.counters
      .filter(({ samples, reads, writes }) => samples >= samplesMin || samples === reads + writes)
      .sort((a, b) => b.reads + b.writes - a.reads - a.writes);
  }

  /**
   * Draws the distance to the next sample from a geometric distribution, which equals a coin toss for
   * each operation. A fixed distance would always hit the same keys of a periodic load.
   */
  private drawDistance(): number {
    if (this.period === 1) return 1;
    this.randomState ^= this.randomState << 13;
    this.randomState ^= this.randomState >>> 17;
    this.randomState ^= this.randomState << 5;
    const uniform = (this.randomState >>> 0) / 2 ** 32;
    return 1 + Math.floor(Math.log(uniform) / Math.log(1 - 1 / this.period));
  }

  private rotateWindow(): void {
    const windows = Math.floor(
      (this.options.clock.monotonicMs() - this.windowStartMs) / loadWindowMs,
    );
    if (windows < 1) return;
    this.previous = windows === 1 ? this.current : new Summary();
    this.current = new Summary();
    this.windowStartMs += windows * loadWindowMs;
    this.samplesInWindow = 0;
    this.period = 1;
    this.operationsUntilSample = 1;
  }
}

/** Holds the samples of one run of a job, which count only if that run commits. */
export class PendingSamples implements SampleSink {
  private readonly target: SampleSink;
  private readonly samples: KeySample[] = [];

  constructor(target: SampleSink) {
    this.target = target;
  }

  drawWeight(): number {
    return this.target.drawWeight();
  }

  add(sample: KeySample): void {
    this.samples.push(sample);
  }

  commit(): void {
    for (const sample of this.samples.splice(0)) this.target.add(sample);
  }
}

function toRate(operations: number): number {
  return (operations * 1000) / loadWindowMs;
}
