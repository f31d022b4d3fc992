/**
 * Decides when one connection may read input and start commands, and charges its memory to the
 * node's budget.
 *
 * While commands wait for the node, the socket is paused, so that TCP slows the client. While they
 * wait for the client to read its replies, the node reads ahead instead. Synchronous
 * clients write a whole pipeline before they read, so a pause would be a deadlock.
 */
import type { Socket } from 'node:net';
import { KiB, MiB } from '../../../runtime/bytes.js';
import { redisFlowCounts } from '../../../observe/keyspace-counts.js';
import {
  ConnectionQueue,
  estimateCost,
  type AdmissionWaiter,
} from '../../../router/admission/admission-queue.js';
import { oncePerTick } from '../../../runtime/tasks.js';
import { formatEndpoint } from '../../clients/client-registry.js';
import { stallTimeoutMs, type ConnectionLimits } from '../limits.js';
import { ReplyQueue } from '../reply-queue.js';
import {
  allowanceBytes,
  type BudgetUser,
  type BufferBudget,
  type Lane,
  type Need,
} from './buffer-budget.js';
import { CommandInput } from './command-input.js';
import { ReplyEstimate, unknownValueBytes } from './reply-estimate.js';

export interface ControlledConnection {
  readonly id: number;
  readonly name: string;
  readonly socket: Socket;
  readonly isBlocked: boolean;
  readonly admission: { readonly isAdmitted: boolean };
  readonly transaction: { readonly memoryBytes: number };
  startQueuedCommands(): void;
}

/** The memory that is reserved for some running commands. */
export interface Reservation {
  commands: number;
  argumentBytes: number;
  replyBytes: number;
}

/** The memory of a running command's closures, promises and queue entries. */
const runningOverheadBytes = KiB;
/** This limits the arguments and expected replies of one connection's running commands. */
const runningBytesMax = 40 * MiB;
/** This replaces `runningBytesMax` while connections must take turns to start commands. */
const contendedRunningBytesMax = MiB;
/** A turn starts at least this many commands, so that a short pipeline stays in one batch. */
const turnCommandsMin = 4;
/** After this many commands, a connection must pass the admission queue again. */
export const turnCommandsMax = 128;
/**
 * Commands that have had no reply for this long give up their reservation, so that the clients of an
 * unavailable shard do not hold up all others.
 */
export const reservationMsMax = 1000;
/** Large writes get more time. Otherwise a slow disk would let ever more of them start. */
const reservationMsPerMib = 4000;
/** A blocked client may send this much however short memory is. */
const blockedInputBytesMin = MiB;
/** A backlog is worked off over many event-loop ticks, as if it came from the socket. */
const backlogBlocksPerTick = 2;
/** The assumed size of a command, from which the number of commands in unparsed input is estimated. */
const inputBytesPerCommand = 256;

export class FlowControl implements BudgetUser, AdmissionWaiter {
  readonly queue: ConnectionQueue | undefined;
  /** True while the admission queue is giving this connection its turn. */
  private hasTurn = false;
  readonly input: CommandInput;
  readonly replies: ReplyQueue;
  private readonly connection: ControlledConnection;
  private readonly socket: Socket;
  private readonly budget: BufferBudget;
  private readonly stallTimeoutMs: number;
  private readonly unreadBytesMax: number;
  private readonly estimate = new ReplyEstimate();
  private readonly charged = { input: 0, running: 0, output: 0 };
  private readonly running = { commands: 0, argumentBytes: 0, replyBytes: 0, isOverdue: false };
  /** The bytes that commands have reserved since this connection last reported its usage to the node's budget. */
  private unchargedBytes = 0;
  /** The number of batches that wait for the client to read. */
  private readerWaits = 0;
  private lane: Lane = 'start';
  private answeredCount = 0;
  /** What the budget is granting during the current call. */
  private granted: Need | undefined;
  private readonly scheduleAdvance: () => void;
  private readonly commandProgress = new ProgressTimer();
  private readonly clientProgress = new ProgressTimer();

  constructor(connection: ControlledConnection, budget: BufferBudget, limits: ConnectionLimits) {
    const { socket } = connection;
    this.connection = connection;
    this.socket = socket;
    this.budget = budget;
    this.stallTimeoutMs = limits.stallTimeoutMs ?? stallTimeoutMs;
    this.unreadBytesMax = limits.unreadBytesMax;
    this.input = new CommandInput(limits);
    this.replies = new ReplyQueue(socket, budget);
    this.queue = budget.options.admission && new ConnectionQueue(budget.options.admission);
    this.scheduleAdvance = oncePerTick(budget.options.clock, () => this.advanceBacklog());
    budget.add(this);
    socket.on('close', () => {
      this.release();
    });
    socket.on('timeout', () => {
      if (socket.writableFinished) socket.destroy();
      else if (this.isWaitingForClient) this.evict(this.describeStall());
      else socket.setTimeout(0);
    });
  }

  get unreadBytes(): number {
    return this.replies.unreadBytes;
  }

  get heldBytes(): number {
    return this.inputBytes + this.unreadBytes;
  }

  get expectedValueBytes(): number {
    return this.estimate.valueBytes;
  }

  private get inputBytes(): number {
    return this.input.bytes + this.connection.transaction.memoryBytes;
  }

  get expectedInputBytes(): number {
    return this.inputBytes + this.input.reader.missingArgumentBytes;
  }

  private get hasLargeInput(): boolean {
    return this.expectedInputBytes > allowanceBytes;
  }

  private get runningBytes(): number {
    return this.running.argumentBytes + this.running.replyBytes;
  }

  /**
   * Returns whether the next command may start, after `started` others in the same turn. If not, a
   * reply, a drained socket, the admission queue or the budget starts another turn.
   */
  mayStart(started: number): boolean {
    const { budget, input } = this;
    if (started > 0 && started < turnCommandsMin) return true;
    const { isContended } = budget;
    if (this.runningBytes >= (isContended ? contendedRunningBytesMax : runningBytesMax))
      return false;
    if (this.socket.writableNeedDrain && (isContended || !budget.acceptsUnreadReplies))
      return false;
    if (started % turnCommandsMax === 0 && !this.requestTurn(started)) return false;
    if (!isContended || this.granted === 'start') return this.enterLane('start');
    if (started > 0) return true;
    const isSingle = input.hasOneCommand && this.running.commands === 0;
    const bytes =
      this.runningBytes +
      this.connection.transaction.memoryBytes +
      input.nextCommandBytes +
      this.estimate.predict(isSingle ? 1 : turnCommandsMin);
    if (bytes <= allowanceBytes && (isSingle || !budget.isFull)) return this.enterLane('exempt');
    const need = isSingle && bytes <= allowanceBytes + unknownValueBytes ? 'startOne' : 'start';
    return this.request(need) && this.enterLane(need);
  }

  /**
   * Resolves when the client has read enough replies for a started batch to execute, or has disconnected.
   * Meanwhile the connection gives up its reservation, so that it holds up no other client.
   */
  async waitForReader(): Promise<void> {
    const { socket, budget } = this;
    while (
      !socket.destroyed &&
      socket.writableNeedDrain &&
      (!budget.acceptsUnreadReplies || socket.writableLength > this.unreadBytesMax)
    ) {
      this.readerWaits++;
      this.updateCharges();
      await waitForDrain(socket);
      this.readerWaits--;
      this.updateCharges();
    }
  }

  /** Redis clients do not retry, so an overloaded node delays their commands and refuses none. */
  private requestTurn(started: number): boolean {
    // A connection that has waited for the buffer budget passed the admission queue before that, and
    // need not pass it again.
    const hasPassed = this.hasTurn || this.granted === 'start' || this.granted === 'startOne';
    if (hasPassed && started === 0) return true;
    const { hasOneCommand, bytes } = this.input;
    const cost = hasOneCommand ? estimateCost(1, bytes) : Math.ceil(bytes / inputBytesPerCommand);
    return this.queue?.request(this, cost) ?? true;
  }

  onAdmitted(): void {
    this.hasTurn = true;
    this.connection.startQueuedCommands();
    this.hasTurn = false;
  }

  /** Counts a command that is answered at once, such as one that MULTI queues, towards this tick's work. */
  chargeImmediateReply(): void {
    this.budget.options.admission?.charge(1);
  }

  /** Moves the charge for the running commands to the lane that has admitted the next one. */
  private enterLane(lane: Lane): true {
    if (lane === this.lane) return true;
    this.budget.charge(0, -this.charged.running, 0, this.lane);
    this.budget.charge(0, this.charged.running, 0, lane);
    this.lane = lane;
    return true;
  }

  /** Adds the memory of a command, whose reply may hold `values` values, to a reservation. */
  reserve(reservation: Reservation, argumentBytes: number, values: number): void {
    const replyBytes = runningOverheadBytes + this.estimate.predict(values);
    this.estimate.begin(values);
    addToReservation(reservation, 1, argumentBytes, replyBytes);
    addToReservation(this.running, 1, argumentBytes, replyBytes);
    this.budget.endCompletion(this);
    // Small commands are charged together, at the latest when their turn ends.
    this.unchargedBytes += argumentBytes + replyBytes;
    if (this.unchargedBytes > allowanceBytes) this.updateCharges();
  }

  endReservation({ commands, argumentBytes, replyBytes }: Reservation): void {
    addToReservation(this.running, -commands, -argumentBytes, -replyBytes);
  }

  /** Called when `replies` replies, which hold `values` values in `replyBytes` bytes, have been queued. */
  countReplies(replies: number, values: number, replyBytes: number): void {
    this.estimate.end(replies, values, replyBytes);
    this.answeredCount++;
    this.running.isOverdue = this.socket.destroyed;
    // Small replies are charged together, when they are flushed.
    if (replyBytes > allowanceBytes) this.updateCharges();
  }

  /** Pauses or resumes the socket. Called whenever the connection has started all that it may. */
  regulate(): void {
    const { socket, input } = this;
    this.updateCharges();
    if (socket.destroyed) return;
    if (!input.hasCommand && !input.isExhausted) this.scheduleAdvance();
    if (!this.hasLargeInput) this.budget.endCompletion(this);
    const isFlooding = this.connection.isBlocked && input.bytes > blockedInputBytesMin;
    if (isFlooding && !this.budget.hasRoom('readAhead'))
      this.evict(
        'the commands after its blocking command do not fit in memory: raise --memory-mib',
      );
    else if (!this.mayRead()) socket.pause();
    else if (socket.isPaused()) socket.resume();
    // The timer is off otherwise, because restarting it on every read and write costs time.
    if (this.isWaitingForClient && !socket.timeout) socket.setTimeout(this.stallTimeoutMs);
  }

  private mayRead(): boolean {
    const { isBlocked, admission } = this.connection;
    // A paused socket would hide the disconnect of a blocked client.
    if (isBlocked) return true;
    if (this.input.isExhausted) return !this.hasLargeInput || this.request('complete');
    return this.socket.writableNeedDrain && admission.isAdmitted && this.request('readAhead');
  }

  private request(need: Need): boolean {
    return this.granted === need || this.budget.request(this, need);
  }

  grant(need: Need): void {
    this.granted = need;
    this.connection.startQueuedCommands();
    this.granted = undefined;
  }

  private advanceBacklog(): void {
    for (let n = 0; n < backlogBlocksPerTick; n++) {
      this.input.advance();
      this.connection.startQueuedCommands();
    }
  }

  private updateCharges(): void {
    const { charged, budget, socket } = this;
    this.unchargedBytes = 0;
    const isWaiting =
      this.running.isOverdue ||
      this.readerWaits > 0 ||
      (this.connection.isBlocked && this.running.commands === 1);
    // One connection never takes the whole share of running commands.
    const running = isWaiting ? 0 : Math.min(this.runningBytes, 0.75 * budget.runningBytesMax);
    const uncoveredArgumentBytes = Math.max(0, this.running.argumentBytes - running);
    const input = (socket.destroyed ? 0 : this.inputBytes) + uncoveredArgumentBytes;
    const output = socket.destroyed ? 0 : this.replies.exclusiveBytes;
    const { input: oldInput, running: oldRunning, output: oldOutput } = charged;
    charged.input = input;
    charged.running = running;
    charged.output = output;
    budget.charge(input - oldInput, running - oldRunning, output - oldOutput, this.lane);
    if (!socket.destroyed && this.heldBytes > allowanceBytes) budget.enforceCeiling();
  }

  /**
   * Returns whether the node is waiting for the client to read replies, complete a command, or
   * close its half of the connection.
   */
  private get isWaitingForClient(): boolean {
    const { socket, input } = this;
    if (socket.writableLength > 0 || socket.writableEnded) return true;
    return input.reader.hasPartialCommand && this.isWaitingForInput;
  }

  private get isWaitingForInput(): boolean {
    return this.input.isExhausted && this.running.commands === 0 && !this.socket.isPaused();
  }

  private describeStall(): string {
    const time = `for ${this.stallTimeoutMs} ms`;
    if (this.socket.writableLength === 0) return `it left a command incomplete ${time}`;
    if (!this.socket.isPaused()) return `it read no replies ${time}`;
    return `it read no replies ${time}, and its pipeline does not fit in memory: send shorter pipelines, or raise --memory-mib`;
  }

  checkProgress(nowMs: number): number {
    const { socket, running } = this;
    const answered = running.commands > 0 ? this.answeredCount : undefined;
    const dueMs = reservationMsMax + reservationMsPerMib * Math.floor(running.argumentBytes / MiB);
    running.isOverdue = this.commandProgress.measureStallMs(answered, nowMs) >= dueMs;
    this.updateCharges();
    const isClientsTurn =
      socket.writableLength > 0 || this.isWaitingForInput || this.connection.isBlocked;
    const traffic = isClientsTurn ? countTraffic(socket) : undefined;
    return this.clientProgress.measureStallMs(traffic, nowMs);
  }

  /** Closes the connection and logs why. An error reply would be taken for that of a command. */
  evict(reason: string): void {
    const { socket, inputBytes, unreadBytes } = this;
    if (!socket.destroyed) {
      const { id, name } = this.connection;
      const client = { id, name, address: formatEndpoint(socket, 'remote') };
      const fields = { client, inputBytes, unreadBytes, reason };
      this.budget.options.log('warn', fields, 'disconnected a Redis client');
      redisFlowCounts.evicted_clients++;
      socket.destroy();
    }
    this.release();
  }

  private release(): void {
    this.input.clear();
    this.replies.discard();
    this.budget.remove(this);
    this.queue?.remove(this);
    // Commands in flight stay charged until they end, but nothing would expire their reservation.
    this.running.isOverdue = true;
    this.updateCharges();
  }
}

/** Resolves when the socket has written its buffer, or has closed. */
function waitForDrain(socket: Socket): Promise<void> {
  return new Promise((resolve) => {
    const resume = (): void => {
      socket.off('drain', resume).off('close', resume);
      resolve();
    };
    socket.on('drain', resume).on('close', resume);
  });
}

function addToReservation(
  reservation: Reservation,
  commands: number,
  argumentBytes: number,
  replyBytes: number,
): void {
  reservation.commands += commands;
  reservation.argumentBytes += argumentBytes;
  reservation.replyBytes += replyBytes;
}

/** Measures for how long a periodically sampled counter has stood still. */
class ProgressTimer {
  private counter: number | undefined;
  private changedAtMs = 0;

  /** `counter` is undefined while no progress is expected. */
  measureStallMs(counter: number | undefined, nowMs: number): number {
    if (counter === undefined || counter !== this.counter) this.changedAtMs = nowMs;
    this.counter = counter;
    return nowMs - this.changedAtMs;
  }
}

/**
 * Returns a number that changes when the client sends or reads. Only the undocumented handle shows
 * progress within one large write.
 */
function countTraffic(socket: Socket): number {
  const handle = (socket as { readonly _handle?: { readonly writeQueueSize?: number } | null })
    ._handle;
  const completedBytes = socket.bytesWritten - socket.writableLength;
  // Completed bytes count twice, or a finished write and a new one of its size would cancel out.
  return socket.bytesRead + 2 * completedBytes - (handle?.writeQueueSize ?? 0);
}
