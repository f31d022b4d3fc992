/**
 * The memory budget that all Redis connections of a node share by use.
 *
 * Redis clients do not retry, so the budget applies backpressure instead of rejecting commands. As it
 * fills, the node first stops reading large input, and then stops starting commands. That order
 * leaves room to execute what has been read. Connections wait in FIFO queues, and those that hold
 * memory without making progress are evicted, largest first.
 */
import { KiB, MiB } from '../../../runtime/bytes.js';
import type { Clock } from '../../../runtime/clock.js';
import { redisFlowCounts } from '../../../observe/keyspace-counts.js';
import type { Log } from '../../../observe/log.js';
import type { AdmissionQueue } from '../../../router/admission/admission-queue.js';
import { unreservedBytesMax, type ReplyMemory } from '../../../router/memory/reply-memory.js';
import { oncePerTick, PeriodicTask } from '../../../runtime/tasks.js';

/**
 * What a connection can wait for: to start one small command, to start any commands, to receive the
 * rest of a large command or transaction, or to read ahead of its commands.
 */
const needs = ['startOne', 'start', 'complete', 'readAhead'] as const;
export type Need = (typeof needs)[number];

/**
 * How a connection's running commands were admitted: through one of two queues, or without waiting.
 * Each queue waits only for its own commands, so that those which overtake it cannot starve it.
 */
export type Lane = 'start' | 'startOne' | 'exempt';

export interface BudgetUser {
  /** The memory that closing the connection would free. */
  readonly heldBytes: number;
  /** The part of `heldBytes` that consists of replies. */
  readonly unreadBytes: number;
  /** The input that the connection holds, and the rest of the argument that it is receiving. */
  readonly expectedInputBytes: number;
  /** Called when it is the turn of a waiting connection. */
  grant(need: Need): void;
  /** Called periodically while memory is short. Returns for how long the client has been stalled. */
  checkProgress(nowMs: number): number;
  evict(reason: string): void;
}

export interface BufferBudgetOptions {
  readonly bytesMax: number;
  /** Connections are evicted at once above this size. See `ceilingBytesMin` for the default. */
  readonly ceilingBytes?: number;
  readonly clock: Clock;
  readonly log: Log;
  /** Shares CPU time fairly between the connections, as this budget does with memory. */
  readonly admission?: AdmissionQueue;
  /** Limits large replies. Clients that do not read theirs are evicted while jobs wait for it. */
  readonly replyMemory?: ReplyMemory | undefined;
}

/** A connection may hold this much whatever the others do, so small requests are always served. */
export const allowanceBytes = 64 * KiB;
/** A small budget may be overdrawn briefly, so that it holds the largest request, or 128 replies of 1 MiB. */
const ceilingBytesMin = 160 * MiB;
/** The fractions of the budget at which each kind of backpressure begins. */
const shares = { running: 1 / 16, unread: 1 / 8, read: 1 / 2, start: 5 / 8 } as const;
/**
 * This many connections may complete a command although reading has stopped. Otherwise incomplete
 * commands could fill the budget and wait for each other.
 */
const completingMax = 4;
/**
 * No further connection may complete a command while the commands that are being completed add up
 * to this size.
 */
const completingBytesMax = 16 * MiB;
export const sweepIntervalMs = 250;
/** While others wait for memory, a client that has been stalled for this long is evicted. */
export const stalledMsMax = 2000;
const warningIntervalMs = 60_000;
const remedy = 'read replies sooner, send less at once, or raise --memory-mib';

export class BufferBudget {
  readonly options: BufferBudgetOptions;
  /** Running commands get a small share, because their data is copied several times on its way. */
  readonly runningBytesMax: number;
  private readonly ceilingBytes: number;
  private inputBytes = 0;
  private runningBytes = 0;
  private readonly laneBytes: Record<Lane, number> = { start: 0, startOne: 0, exempt: 0 };
  private outputBytes = 0;
  private readonly users = new Set<BudgetUser>();
  private readonly completing = new Set<BudgetUser>();
  private readonly waiting: Readonly<Record<Need, Set<BudgetUser>>> = {
    startOne: new Set(),
    start: new Set(),
    complete: new Set(),
    readAhead: new Set(),
  };
  /** The reference counts of the large pub/sub messages, which are charged once for all subscribers. */
  private readonly sharedMessages = new Map<Buffer, number>();
  private readonly wakeAtEndOfTick: () => void;
  /** The sweeps run while memory is short, which includes whenever a connection waits. */
  private readonly sweeps: PeriodicTask;
  private warnedAtMs = -Infinity;

  constructor(options: BufferBudgetOptions) {
    this.options = options;
    this.runningBytesMax = Math.floor(options.bytesMax * shares.running);
    this.ceilingBytes = options.ceilingBytes ?? Math.max(options.bytesMax, ceilingBytesMin);
    this.sweeps = new PeriodicTask(options.clock, sweepIntervalMs, () => this.sweep());
    this.wakeAtEndOfTick = oncePerTick(options.clock, () => {
      for (const need of needs) this.wake(need);
    });
    if (options.replyMemory !== undefined) options.replyMemory.onWait = () => this.sweeps.start();
  }

  get bytes(): number {
    return this.inputBytes + this.runningBytes + this.outputBytes;
  }

  /** Returns whether only small commands may start. */
  get isFull(): boolean {
    return this.bytes >= this.options.bytesMax * shares.start;
  }

  /** Returns whether connections must take turns to start commands. */
  get isContended(): boolean {
    return this.waiting.start.size > 0 || !this.hasRoom('start');
  }

  /** Returns whether commands may run for a client that is behind with reading its replies. */
  get acceptsUnreadReplies(): boolean {
    return this.outputBytes < this.options.bytesMax * shares.unread;
  }

  hasRoom(need: Need): boolean {
    switch (need) {
      case 'startOne':
        return this.laneBytes.startOne < this.runningBytesMax;
      case 'start':
        // If input alone fills the budget, only starting its commands can free it.
        return (
          this.laneBytes.start < this.runningBytesMax && (!this.isFull || this.acceptsUnreadReplies)
        );
      case 'complete':
        return this.hasRoom('readAhead') || this.mayAnotherComplete;
      case 'readAhead':
        return this.bytes < this.options.bytesMax * shares.read;
    }
  }

  private get mayAnotherComplete(): boolean {
    const bytes = [...this.completing].reduce((sum, user) => sum + user.expectedInputBytes, 0);
    return this.completing.size < completingMax && bytes < completingBytesMax;
  }

  add(user: BudgetUser): void {
    this.users.add(user);
  }

  remove(user: BudgetUser): void {
    this.users.delete(user);
    for (const need of needs) this.waiting[need].delete(user);
    this.endCompletion(user);
  }

  /** Adds to the usage. Negative amounts release memory. */
  charge(
    inputBytes: number,
    runningBytes: number,
    outputBytes: number,
    lane: Lane = 'exempt',
  ): void {
    this.inputBytes += inputBytes;
    this.runningBytes += runningBytes;
    this.laneBytes[lane] += runningBytes;
    this.outputBytes += outputBytes;
    if (inputBytes < 0 || runningBytes < 0 || outputBytes < 0) this.scheduleWake();
    if (this.isFull) this.sweeps.start();
  }

  countReference(message: Buffer, change: 1 | -1): void {
    const before = this.sharedMessages.get(message) ?? 0;
    if (before + change === 0) this.sharedMessages.delete(message);
    else this.sharedMessages.set(message, before + change);
    if (before === 0 || before + change === 0) this.charge(0, 0, change * message.length);
  }

  /** Returns true if the connection may proceed now. Otherwise its `grant` is called later. */
  request(user: BudgetUser, need: Need): boolean {
    if (need === 'complete' && this.completing.has(user)) return true;
    const queue = this.waiting[need];
    if (queue.size === 0 && this.hasRoom(need)) {
      this.recordGrant(user, need);
      return true;
    }
    if (!queue.has(user)) redisFlowCounts.memory_waits++;
    queue.add(user);
    this.sweeps.start();
    return false;
  }

  /** Called when a connection no longer holds a large command or transaction that has yet to start. */
  endCompletion(user: BudgetUser): void {
    if (this.completing.size > 0 && this.completing.delete(user)) this.scheduleWake();
  }

  private recordGrant(user: BudgetUser, need: Need): void {
    if (need === 'complete' && !this.hasRoom('readAhead')) this.completing.add(user);
  }

  private scheduleWake(): void {
    if (this.sweeps.isStarted) this.wakeAtEndOfTick();
  }

  private wake(need: Need): void {
    const queue = this.waiting[need];
    // A connection that has used up its turn joins the queue again, and waits for the next tick.
    let turnsLeft = queue.size;
    for (const user of queue) {
      if (!this.hasRoom(need)) return;
      if (turnsLeft-- === 0) {
        this.scheduleWake();
        return;
      }
      queue.delete(user);
      this.recordGrant(user, need);
      user.grant(need);
    }
  }

  private sweep(): void {
    const { clock, log, bytesMax, replyMemory } = this.options;
    const nowMs = clock.monotonicMs();
    const waiters = new Set(needs.flatMap((need) => [...this.waiting[need]]));
    if (waiters.size === 0 && !this.isFull && replyMemory?.hasWaiters !== true) {
      this.sweeps.stop();
      return;
    }
    if (nowMs - this.warnedAtMs >= warningIntervalMs) {
      this.warnedAtMs = nowMs;
      const { inputBytes, runningBytes, outputBytes } = this;
      const fields = { waiting: waiters.size, inputBytes, runningBytes, outputBytes, bytesMax };
      log('warn', fields, `Redis clients wait for buffer memory: ${remedy}`);
    }
    const stalled = [...this.users].filter(
      (user) =>
        user.checkProgress(nowMs) >= stalledMsMax &&
        (user.heldBytes > allowanceBytes || this.completing.has(user)),
    );
    const reason = `it made no progress for ${stalledMsMax} ms while memory was short: ${remedy}`;
    const blocksLargeReplies = replyMemory?.isWaitingForReaders === true;
    for (const user of stalled.sort((a, b) => b.heldBytes - a.heldBytes)) {
      if (blocksLargeReplies && user.unreadBytes > unreservedBytesMax) {
        user.evict(reason);
        continue;
      }
      if (this.hasRoom('readAhead')) continue;
      // A client that delays only itself has until the connection's own stall timeout.
      if (!this.isFull && waiters.size === Number(waiters.has(user))) continue;
      user.evict(reason);
    }
  }

  /**
   * Limits what backpressure cannot: pub/sub messages, replies far above their estimate, and the first
   * chunks of thousands of large commands. Called by a connection that exceeds its allowance.
   */
  enforceCeiling(): void {
    if (this.inputBytes + this.outputBytes <= this.ceilingBytes) return;
    const large = [...this.users].filter(({ heldBytes }) => heldBytes > allowanceBytes);
    for (const user of large.sort((a, b) => b.heldBytes - a.heldBytes)) {
      // Some more is freed, so that the next reply does not sort all connections again.
      if (this.inputBytes + this.outputBytes <= this.ceilingBytes - this.runningBytesMax) break;
      user.evict(`the buffers of all Redis clients exceed ${this.ceilingBytes} bytes: ${remedy}`);
    }
  }
}
