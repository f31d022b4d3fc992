/**
 * Keeps the chains of a node's replicas within their retention rules, and deletes them when disk space
 * runs low. All replicas share a rule's size limit, and the oldest records are deleted first, whichever
 * replica has them. A busy shard thus retains about as much time as a quiet one.
 */
import { EngineClosed, type Engine } from '../../../../storage/index.js';
import { MiB } from '../../../runtime/bytes.js';
import type { RetentionRule } from '../../../config/watch-retain.js';
import type { Clock } from '../../../runtime/clock.js';
import type { DiskSpace } from '../../../observe/disk-space.js';
import type { StoredHistorySample } from '../../../observe/history-metrics.js';
import type { Log } from '../../../observe/log.js';
import { asError } from '../../../runtime/errors.js';
import { PeriodicTask } from '../../../runtime/tasks.js';
import { timeSlice, type Pause } from '../../../runtime/time-slice.js';
import type { Chain } from './history-codec.js';
import type { ChainHost, ChainStore } from './chain-store.js';

const trimIntervalMs = 1000;
/**
 * Trimming by age starts once a record exceeds its rule's age limit by this fraction. The delay
 * batches the deletes, so that a node with few writes rarely needs a worker thread.
 */
const overdueFractionMax = 1 / 16;
/** Trimming by age is delayed by at most this long, however high the age limit is. */
const overdueMsMax = 60_000;
/**
 * When a rule exceeds its size limit, one step deletes at most this fraction of the retained time
 * span, so that the replicas are trimmed evenly.
 */
const trimmedTimeFraction = 1 / 16;
/**
 * When free space falls below this multiple of the disk reserve, the rule with the most data is
 * suspended: its chains are deleted and no longer recorded.
 */
const suspendBelowReserves = 2;
/** The next rule is suspended if space stays low for this long, which gives compactions time to free some. */
const suspendIntervalMs = 30_000;
/** Below this multiple of the disk reserve, all rules are suspended at once. */
const suspendAllBelowReserves = 1.25;
/** Suspended rules record again when the free space reaches this multiple of the disk reserve. */
export const resumeAboveReserves = 3;
/**
 * The thresholds above assume a disk reserve of at least this size. With a configured reserve of 0,
 * they would otherwise all be 0, and the chains could fill the disk.
 */
const assumedDiskReserveBytesMin = 16 * MiB;

export interface RetentionOptions {
  readonly rules: readonly RetentionRule[];
  readonly engine: Engine;
  readonly clock: Clock;
  readonly log: Log;
  readonly disk: Pick<DiskSpace, 'freeBytes' | 'reserveBytes'>;
  /** Returns whether the cluster's state, such as its level, allows new chains. */
  readonly isSupported: () => boolean;
  readonly onFatal: (error: Error) => void;
}

/** The node logs these messages for a damaged record, and when disk space runs low or returns. */
export interface RetentionMessages {
  readonly damage: string;
  readonly suspension: string;
  readonly resumption: string;
}

interface ReplicaChain {
  readonly store: ChainStore;
  readonly chain: Chain;
}

export abstract class ChainRetention<Store extends ChainStore> {
  protected readonly options: RetentionOptions;
  protected readonly stores = new Set<Store>();
  private readonly messages: RetentionMessages;
  private readonly counts = { writtenBytes: 0, copiedBytes: 0, reads: 0, damagedRecords: 0 };
  protected readonly checks: PeriodicTask;
  /** Holds the prefixes of the rules that are suspended for lack of disk space. */
  private readonly suspended = new Set<Uint8Array>();
  private nextSuspensionAtMs = 0;
  private isTrimming = false;

  constructor(options: RetentionOptions, messages: RetentionMessages) {
    this.options = options;
    this.checks = new PeriodicTask(options.clock, trimIntervalMs, this.onTimer);
    this.messages = messages;
  }

  /** Returns the size of the records of all rules and replicas. */
  get bytes(): number {
    return [...this.stores].reduce((sum, { bytes }) => sum + bytes, 0);
  }

  /** Creates a store with `create`, and keeps it within the rules until it is closed. */
  protected openStore(
    group: number,
    generation: number,
    create: (host: ChainHost) => Store,
  ): Store {
    const { rules, engine, log, isSupported } = this.options;
    const store = create({
      engine,
      generation,
      prefixes: rules.map(({ prefix }) => prefix),
      counts: this.counts,
      mayBeginChain: (prefix) => !this.suspended.has(prefix) && isSupported(),
      wallMs: () => this.readWallMs(),
      onDamage: () => {
        this.counts.damagedRecords++;
        log('warn', { group }, this.messages.damage);
      },
      onClosed: () => {
        this.stores.delete(store);
        if (this.stores.size === 0) this.checks.stop();
      },
    });
    this.stores.add(store);
    return store;
  }

  /** Returns whether the chains of a rule must be deleted. */
  protected mustDrop({ prefix }: RetentionRule): boolean {
    return this.suspended.has(prefix);
  }

  takeSample(): StoredHistorySample {
    const nowMs = this.readWallMs();
    const rules = this.options.rules.map((rule) => {
      const chains = this.listChains(rule);
      const ageMs = chains.reduce((age, { chain }) => Math.max(age, nowMs - chain.oldestMs), 0);
      return { name: rule.name, bytes: sumBytes(chains), bytesMax: rule.bytesMax, ageMs };
    });
    return { ...this.counts, isDiskLow: this.suspended.size > 0, rules };
  }

  private readonly onTimer = (): void => {
    this.checkDiskSpace();
    if (this.isTrimming) return;
    this.enforceLimits().catch((error: unknown) => {
      if (!(error instanceof EngineClosed)) this.options.onFatal(asError(error));
    });
  };

  private checkDiskSpace(): void {
    const { disk, clock, log, isSupported } = this.options;
    if (!isSupported()) return;
    const { freeBytes } = disk;
    const reserves = this.countFreeReserves();
    const nowMs = clock.monotonicMs();
    if (reserves < suspendAllBelowReserves) this.suspendLargestRules(Infinity);
    else if (reserves < suspendBelowReserves) {
      if (this.suspended.size > 0 && nowMs < this.nextSuspensionAtMs) return;
      this.suspendLargestRules(1);
    } else if (reserves >= resumeAboveReserves && this.suspended.size > 0) {
      this.suspended.clear();
      log('info', { freeBytes }, this.messages.resumption);
    }
    this.nextSuspensionAtMs = nowMs + suspendIntervalMs;
  }

  /** Returns the free disk space as a multiple of the disk reserve. */
  protected countFreeReserves(): number {
    const { freeBytes, reserveBytes } = this.options.disk;
    return freeBytes / Math.max(reserveBytes, assumedDiskReserveBytesMin);
  }

  private suspendLargestRules(count: number): void {
    const { rules, disk, log } = this.options;
    const largestFirst = rules
      .filter(({ prefix }) => !this.suspended.has(prefix))
      .map((rule) => ({ rule, bytes: sumBytes(this.listChains(rule)) }))
      .sort((a, b) => b.bytes - a.bytes);
    for (const { rule } of largestFirst.slice(0, count)) {
      this.suspended.add(rule.prefix);
      log('warn', { freeBytes: disk.freeBytes, prefix: rule.name }, this.messages.suspension);
    }
  }

  /** Trims until every rule is within its limits. The rules take turns, so that a busy one starves no other. */
  private async enforceLimits(): Promise<void> {
    const { rules, clock } = this.options;
    const pause = timeSlice(clock);
    const cutoffs = new Map<RetentionRule, number>();
    this.isTrimming = true;
    for (let hasTrimmed = true; hasTrimmed;) {
      hasTrimmed = false;
      for (const rule of rules) {
        if (this.mustDrop(rule)) await this.dropChains(rule, pause);
        else if (await this.trimChains(rule, cutoffs, pause)) hasTrimmed = true;
        await pause();
      }
    }
    this.isTrimming = false;
  }

  private async dropChains({ prefix }: RetentionRule, pause: Pause): Promise<void> {
    for (const store of this.stores) {
      const chain = store.findChain(prefix);
      if (chain === undefined) continue;
      await store.drop(chain);
      await pause();
    }
  }

  /**
   * Runs one step of trimming on each chain of a rule that needs it, and returns false if none did. Once a
   * record is overdue, `cutoffs` remembers the time up to which the rule's records are deleted on all replicas.
   */
  private async trimChains(
    rule: RetentionRule,
    cutoffs: Map<RetentionRule, number>,
    pause: Pause,
  ): Promise<boolean> {
    const chains = this.listChains(rule);
    const nowMs = this.readWallMs();
    // A timestamp in the future comes from a wrong clock. It is reset to now, so that the record
    // still expires.
    for (const { chain } of chains) chain.oldestMs = Math.min(chain.oldestMs, nowMs);
    const oldestMs = chains.reduce((ms, { chain }) => Math.min(ms, chain.oldestMs), nowMs);
    const ageMs = nowMs - oldestMs;
    if (ageMs - rule.ageMs >= Math.min(rule.ageMs * overdueFractionMax, overdueMsMax))
      cutoffs.set(rule, nowMs - rule.ageMs);
    const cutoffMs = cutoffs.get(rule) ?? -Infinity;
    const isOverdue = oldestMs <= cutoffMs;
    const untilMs = isOverdue ? cutoffMs : oldestMs + Math.floor(ageMs * trimmedTimeFraction);
    let bytesMax = isOverdue ? Infinity : sumBytes(chains) - rule.bytesMax;
    if (bytesMax <= 0) return false;
    const due = chains.filter(({ chain }) => chain.oldestMs <= untilMs);
    for (const { store, chain } of due.sort((a, b) => a.chain.oldestMs - b.chain.oldestMs)) {
      bytesMax -= await store.trim(chain, { untilMs, bytesMax });
      if (bytesMax <= 0 || this.mustDrop(rule)) break;
      await pause();
    }
    return due.length > 0;
  }

  /** Lists a rule's chains that have records. */
  private listChains({ prefix }: RetentionRule): readonly ReplicaChain[] {
    const chains: ReplicaChain[] = [];
    for (const store of this.stores) {
      const chain = store.findChain(prefix);
      if (chain !== undefined && chain.bytes > 0) chains.push({ store, chain });
    }
    return chains;
  }

  private readWallMs(): number {
    return Math.max(0, Math.floor(this.options.clock.wallMs()));
  }
}

function sumBytes(chains: readonly ReplicaChain[]): number {
  return chains.reduce((sum, { chain }) => sum + chain.bytes, 0);
}
