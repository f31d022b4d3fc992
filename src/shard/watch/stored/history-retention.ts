/**
 * Keeps the stored histories of a node's replicas within the rules of `--watch-retain`, and deletes
 * them when the disk runs low. All replicas share a rule's size, and the oldest records go first,
 * whichever replica has them. A busy shard thus reaches about as far back as a quiet one.
 */
import { EngineClosed, type Engine } from '../../../../storage/index.js';
import { MiB } from '../../../bytes.js';
import type { RetentionRule } from '../../../config/watch-retain.js';
import type { Cancel, Clock } from '../../../observe/clock.js';
import type { DiskSpace } from '../../../observe/disk-space.js';
import type { StoredHistorySample } from '../../../observe/history-metrics.js';
import type { Log } from '../../../observe/log.js';
import { timeSlice } from '../../../observe/time-slice.js';
import type { Chain } from './history-codec.js';
import { ReadTurns } from './read-turns.js';
import { StoredHistory, type HistoryHost } from './stored-history.js';

const trimIntervalMs = 1000;
/**
 * Trimming by age waits until a record is overdue by this fraction of the age, or by this time if that
 * is less. A node with few writes then needs a worker thread only now and then.
 */
const [overdueFractionMax, overdueMsMax] = [1 / 16, 60_000];
/** One step of trimming by size takes at most this fraction of the retained time from one replica. */
const trimmedTimeFraction = 1 / 16;
/** The history is deleted below the first multiple of the disk reserve, and begins again above the second. */
const [dropBelowReserves, resumeAboveReserves] = [2, 3];
/** A smaller disk reserve counts as this much, so that the history never fills the disk. */
const reserveBytesMin = 16 * MiB;

const damageWarning =
  'a record of the watch history is damaged or missing: watches that need it use another replica, or are reset; check the disk';
const lowDiskWarning =
  'the disk is running low, so this node deletes its watch history and keeps none for now: free space, or lower the sizes in --watch-retain';

export interface RetentionOptions {
  readonly rules: readonly RetentionRule[];
  readonly engine: Engine;
  readonly clock: Clock;
  readonly log: Log;
  readonly disk: Pick<DiskSpace, 'freeBytes' | 'reserveBytes'>;
  /** The memory for one read, which holds a record and a copy of its events. */
  readonly readBytesMax: number;
  /** Returns whether the cluster level allows a stored history. */
  readonly isSupported: () => boolean;
  readonly onFatal: (error: Error) => void;
}

interface ReplicaChain {
  readonly history: StoredHistory;
  readonly chain: Chain;
}

export class HistoryRetention {
  private readonly options: RetentionOptions;
  private readonly histories = new Set<StoredHistory>();
  private readonly readTurns: ReadTurns;
  private readonly counts = { writtenBytes: 0, reads: 0, damagedRecords: 0 };
  private stopTimer: Cancel | undefined;
  private isDiskLow = false;
  private isTrimming = false;

  constructor(options: RetentionOptions) {
    this.options = options;
    this.readTurns = new ReadTurns(options.clock);
  }

  /** The size of the records of all rules and replicas. */
  get bytes(): number {
    return sumBytes(this.options.rules.flatMap((rule) => this.listChains(rule)));
  }

  /** Creates the stored history of the replica whose engine keys begin with `replica`. */
  openHistory(group: number, replica: Uint8Array): StoredHistory {
    const { rules, engine, clock, log, readBytesMax, isSupported } = this.options;
    const host: HistoryHost = {
      engine,
      prefixes: rules.map(({ prefix }) => prefix),
      entryBytesMax: readBytesMax / 2,
      readTurns: this.readTurns,
      counts: this.counts,
      mayBeginChains: () => !this.isDiskLow && isSupported(),
      wallMs: () => this.readWallMs(),
      onDamage: () => {
        this.counts.damagedRecords++;
        log('warn', { group }, damageWarning);
      },
      onClosed: () => {
        this.histories.delete(history);
        if (this.histories.size > 0) return;
        this.stopTimer?.();
        this.stopTimer = undefined;
      },
    };
    const history = new StoredHistory(host, replica);
    this.histories.add(history);
    if (rules.length > 0) this.stopTimer ??= clock.every(trimIntervalMs, this.onTimer);
    return history;
  }

  takeSample(): StoredHistorySample {
    const nowMs = this.readWallMs();
    const rules = this.options.rules.map((rule) => {
      const chains = this.listChains(rule);
      const ageMs = nowMs - (findOldest(chains)?.chain.oldestMs ?? nowMs);
      return { name: rule.name, bytes: sumBytes(chains), bytesMax: rule.bytesMax, ageMs };
    });
    return { ...this.counts, isDiskLow: this.isDiskLow, rules };
  }

  private readonly onTimer = (): void => {
    this.checkDiskSpace();
    if (this.isTrimming) return;
    this.enforceLimits().catch((error: unknown) => {
      if (!(error instanceof EngineClosed))
        this.options.onFatal(error instanceof Error ? error : new Error(String(error)));
    });
  };

  private checkDiskSpace(): void {
    const { disk, log, isSupported } = this.options;
    const { freeBytes, reserveBytes } = disk;
    const reserves = this.isDiskLow ? resumeAboveReserves : dropBelowReserves;
    const isLow = freeBytes < reserves * Math.max(reserveBytes, reserveBytesMin);
    if (isLow === this.isDiskLow || !isSupported()) return;
    this.isDiskLow = isLow;
    if (isLow) log('warn', { freeBytes }, lowDiskWarning);
    else log('info', { freeBytes }, 'this node keeps a watch history on disk again');
  }

  /** Trims until every rule is within its limits. The rules take turns, so that a busy one delays no other. */
  private async enforceLimits(): Promise<void> {
    const { rules, clock } = this.options;
    const pause = timeSlice(clock);
    const cutoffs = new Map<RetentionRule, number>();
    this.isTrimming = true;
    for (let hasTrimmed = true; hasTrimmed && !this.isDiskLow;) {
      hasTrimmed = false;
      for (const rule of rules) {
        if (await this.trimOldestChain(rule, cutoffs)) hasTrimmed = true;
        await pause();
      }
    }
    for (const history of this.isDiskLow ? this.histories : []) {
      await history.drop();
      await pause();
    }
    this.isTrimming = false;
  }

  /**
   * Runs one step of trimming, and returns false if none was needed. Once a record is overdue,
   * `cutoffs` remembers the time up to which the rule's records are deleted on all replicas.
   */
  private async trimOldestChain(
    rule: RetentionRule,
    cutoffs: Map<RetentionRule, number>,
  ): Promise<boolean> {
    const chains = this.listChains(rule);
    const oldest = findOldest(chains);
    if (oldest === undefined) return false;
    const { history, chain } = oldest;
    const nowMs = this.readWallMs();
    const ageMs = Math.max(0, nowMs - chain.oldestMs);
    if (ageMs - rule.ageMs >= Math.min(rule.ageMs * overdueFractionMax, overdueMsMax))
      cutoffs.set(rule, nowMs - rule.ageMs);
    const cutoffMs = cutoffs.get(rule) ?? -Infinity;
    const excessBytes = sumBytes(chains) - rule.bytesMax;
    if (chain.oldestMs <= cutoffMs)
      await history.trim(chain, { untilMs: cutoffMs, bytesMax: Infinity });
    else if (excessBytes > 0) {
      const untilMs = chain.oldestMs + Math.floor(ageMs * trimmedTimeFraction);
      await history.trim(chain, { untilMs, bytesMax: excessBytes });
    } else return false;
    return true;
  }

  /** Lists a rule's chains that have records. */
  private listChains({ prefix }: RetentionRule): readonly ReplicaChain[] {
    return [...this.histories].flatMap((history) => {
      const chain = history.findChain(prefix);
      return chain !== undefined && chain.bytes > 0 ? [{ history, chain }] : [];
    });
  }

  private readWallMs(): number {
    return Math.max(0, Math.floor(this.options.clock.wallMs()));
  }
}

function sumBytes(chains: readonly ReplicaChain[]): number {
  return chains.reduce((sum, { chain }) => sum + chain.bytes, 0);
}

function findOldest(chains: readonly ReplicaChain[]): ReplicaChain | undefined {
  let [oldest] = chains;
  for (const each of chains)
    if (oldest && each.chain.oldestMs < oldest.chain.oldestMs) oldest = each;
  return oldest;
}
