/**
 * The commands of one connection, from their start until their replies are queued.
 *
 * On the plain port, commands take effect in their order, and consecutive ones execute as one job.
 * On the cluster port, and with `--redis-plain-order slot`, a command waits
 * only for earlier commands that share a hash slot with it. For example, in `SET a 1`, `SET b 2`,
 * `GET a`, both SETs run concurrently and the GET waits for the first.
 */
import { estimateCost } from '../../router/admission/admission-queue.js';
import { TransientMap } from '../../runtime/transient-map.js';
import type { Slot } from '../../slots/slot.js';
import {
  findBlocking,
  findSubcommand,
  type Command,
  type CommandContext,
} from '../definition/command.js';
import { keepsConnectionOrder } from '../definition/plain-port.js';
import { dispatchCommand } from '../execution/dispatch.js';
import type { Argv } from '../protocol/arguments.js';
import { measureArgv } from '../protocol/command-reader.js';
import { connectionClosedReply } from '../protocol/errors.js';
import { getErrorCode, noReply, type Reply } from '../protocol/reply.js';
import { turnCommandsMax, type FlowControl } from './buffers/flow-control.js';
import { countReplyValues } from './buffers/reply-estimate.js';
import { trackCommand } from './cacheable-keys.js';
import { CommandBatch, weighCommand, type BatchOwner } from './command-batch.js';
import { queuedRepliesPerKey, readsInFlightMax, type ConnectionLimits } from './limits.js';
import type { PendingReply } from './reply-queue.js';
import { Segment, type StartedCommand } from './segment.js';
import { listOrderedSlots, PerSlotCommandOrder } from './slot-order.js';

/** What a pipeline needs of its connection. */
export interface PipelineConnection {
  messageDelivery: Promise<unknown> | undefined;
  markBlocked(command: Command, argv: Argv, pending: PendingReply): void;
  markUnblocked(reply: Reply): void;
  startQueuedCommands(): void;
  scheduleFlush(): void;
}

/** What EXEC takes over from the commands that MULTI has queued. */
interface QueuedCommands {
  readonly readKeys: Argv | undefined;
  readonly memoryBytes: number;
}

/** The error codes of commands that have found no leader, or have lost it. */
const outageCodes: ReadonlySet<string> = new Set(['CLUSTERDOWN', 'TRYAGAIN', 'UNKNOWN']);

export class Pipeline implements BatchOwner {
  readonly context: CommandContext;
  readonly flow: FlowControl;
  private readonly connection: PipelineConnection;
  private readonly limits: ConnectionLimits;
  private readonly order = new PerSlotCommandOrder();
  /** For each slot, the batch that has not started yet, and that later commands may join. */
  private readonly openBatches = new TransientMap<Slot, CommandBatch>();
  /** The segment that the next command may share. Admission control counts it only once it is closed. */
  private openSegment: Segment | undefined;
  private keysInFlight = 0;
  private readsInFlight = 0;
  /** True once the commands in database 0 take effect in order across slots. */
  private isOrdered = false;
  /** True once a command has failed for lack of a leader while the connection was closing. */
  private hasGivenUp = false;

  constructor(
    connection: PipelineConnection,
    context: CommandContext,
    flow: FlowControl,
    limits: ConnectionLimits,
  ) {
    this.connection = connection;
    this.context = context;
    this.flow = flow;
    this.limits = limits;
  }

  private get keepsOrder(): boolean {
    return this.isOrdered || this.context.client.database !== 0;
  }

  get isIdle(): boolean {
    return this.keysInFlight === 0;
  }

  /**
   * The commands that have not begun to execute are dropped if the client has left. An ordered connection
   * that is closing also drops them once one has failed for lack of a leader. Otherwise each
   * batch would wait out its own timeout, and keep the client from moving to another node.
   */
  get dropsCommands(): boolean {
    return this.hasGivenUp || this.context.client.socket.destroyed;
  }

  /** Returns whether the next command must wait for replies. */
  get isFull(): boolean {
    const { keysInFlightMax, unreadBytesMax } = this.limits;
    return (
      this.keysInFlight >= keysInFlightMax ||
      this.readsInFlight >= readsInFlightMax ||
      this.flow.replies.length >= queuedRepliesPerKey * keysInFlightMax ||
      this.flow.unreadBytes > unreadBytesMax
    );
  }

  /** Starts a command. The connection must call `closeSegment` once it has started all that it can. */
  start(command: Command, argv: Argv, keys: readonly Buffer[], queued?: QueuedCommands): void {
    const { context, flow } = this;
    const { client } = context;
    // The first command with a key waits for the earlier ones, which had no order to keep.
    const startsOrder = !this.isOrdered && keys.length > 0 && keepsConnectionOrder(context);
    this.isOrdered ||= startsOrder;
    const { keepsOrder } = this;
    const slots = listOrderedSlots(keys, keepsOrder, command.publishes);
    const isBlocking =
      command.kind === 'node' ? command.blocks : findBlocking(command, argv) !== undefined;
    // Earlier commands of a pipeline must still run with the old user and protocol version.
    const changesLogin = this.isOrdered && (command.name === 'auth' || command.name === 'hello');
    const runsAlone = isBlocking || changesLogin || mustRunAlone(command, argv, keys);
    const slot =
      slots.length === 1 && command.kind === 'slot' && !isBlocking ? slots[0] : undefined;
    const weight = weighCommand(command, argv, keys);
    let batch = slot === undefined ? undefined : this.openBatches.get(slot);
    let earlier: readonly Promise<void>[] | undefined;
    if (batch?.reserve(argv, weight) !== true) {
      const followsAll = runsAlone || command.publishes || startsOrder;
      earlier = this.order.findPredecessors(followsAll ? undefined : slots);
      const startsPipeline = keepsOrder && flow.input.hasCommand && !runsAlone;
      const waits = earlier.length > 0 || startsPipeline;
      // A later command must not join an earlier batch of these slots, and so overtake this command.
      if (this.openBatches.size > 0) for (const each of slots) this.openBatches.delete(each);
      batch = slot !== undefined && waits ? this.openBatch(slot, earlier, argv, weight) : undefined;
    }
    const segment = this.findSegment(slots, batch);
    const values = countReplyValues(command, argv, keys.length);
    const areKeysCounted = queued !== undefined;
    const started = { command, argv, keys, values, areKeysCounted, segment, reply: undefined };
    trackCommand(client.tracking, command, argv, queued?.readKeys);
    segment.isBlocking = isBlocking;
    if (isBlocking) this.connection.markBlocked(command, argv, segment);
    if (values > 0 && batch?.readsValues !== true) {
      segment.startsRead = true;
      this.readsInFlight++;
    }
    const argumentBytes = measureArgv(argv) + (queued?.memoryBytes ?? 0);
    this.charge(started, runsAlone ? this.limits.keysInFlightMax : weight, argumentBytes);
    if (batch === undefined) this.executeAlone(started, earlier ?? []);
    else batch.add(started);
    // The version and the reply mode are read after the dispatch, because HELLO and CLIENT REPLY affect their own replies.
    segment.version = changesLogin ? undefined : client.version;
    segment.isMuted = client.replyMode.isMuted;
    if (batch === undefined || segment.commands === turnCommandsMax) this.closeSegment();
  }

  /** Returns a new batch with room for the command, or undefined if the command is too large for a batch. */
  private openBatch(
    slot: Slot,
    earlier: readonly Promise<void>[],
    argv: Argv,
    weight: number,
  ): CommandBatch | undefined {
    const batch = new CommandBatch(this);
    if (!batch.reserve(argv, weight)) return undefined;
    this.openBatches.set(slot, batch);
    void batch.executeAfter(earlier, () => {
      if (this.openBatches.get(slot) === batch) this.openBatches.delete(slot);
    });
    return batch;
  }

  /** Returns the open segment if the next command can share it, and otherwise opens another one. */
  private findSegment(slots: readonly Slot[], batch: CommandBatch | undefined): Segment {
    const { openSegment, context, flow } = this;
    if (
      openSegment !== undefined &&
      openSegment.batch === batch &&
      openSegment.isMuted === context.client.replyMode.isMuted &&
      flow.replies.isLast(openSegment)
    )
      return openSegment;
    this.closeSegment();
    this.openSegment = new Segment(context, this.order.beginCommand(slots), batch);
    flow.replies.add(this.openSegment);
    return this.openSegment;
  }

  private charge(started: StartedCommand, weight: number, argumentBytes: number): void {
    const { segment, keys, values } = started;
    this.keysInFlight += weight;
    segment.keys += weight;
    segment.cost += estimateCost(Math.max(1, keys.length), argumentBytes);
    segment.unanswered++;
    this.flow.reserve(segment, argumentBytes, values);
  }

  /** Ends the open segment, so that admission control counts its commands as running. */
  closeSegment(): void {
    const segment = this.openSegment;
    this.openSegment = undefined;
    if (segment !== undefined) segment.cohort = this.flow.queue?.begin(segment.cost);
  }

  private executeAlone(started: StartedCommand, earlier: readonly Promise<void>[]): void {
    const { command, argv, segment } = started;
    const done = (reply: Reply): void => {
      started.reply = reply;
      this.answer(segment, [started]);
    };
    if (earlier.length === 0 && !this.dropsCommands)
      dispatchCommand(command, argv, this.context, done);
    else
      void Promise.all(earlier).then(() => {
        if (this.dropsCommands) done(connectionClosedReply);
        else dispatchCommand(command, argv, this.context, done);
      });
  }

  /** Queues the replies of a segment's next commands, and ends the segment after its last one. */
  answer(segment: Segment, answered: readonly StartedCommand[]): void {
    const { flow, connection } = this;
    const { client } = this.context;
    segment.record(answered);
    const bytes = segment.encode(answered);
    segment.unanswered -= answered.length;
    // If only some commands have replies, those get an entry of their own. The batch executes the others
    // only when the client has read enough, so the first replies must not wait for them.
    const pending: PendingReply = segment.unanswered === 0 ? segment : { reply: undefined };
    if (pending !== segment) flow.replies.add(pending, segment);
    let values = 0;
    for (const { command, reply = noReply, values: own } of answered) {
      values += own;
      if (command.publishes || reply.kind === 'several')
        this.holdForOtherNodes(pending, command.publishes);
      if (reply === connectionClosedReply) pending.isFinal = true;
      if (client.isClosing && this.keepsOrder && outageCodes.has(getErrorCode(reply)))
        this.hasGivenUp = true;
    }
    flow.replies.finish(pending, bytes);
    if (pending === segment) this.endSegment(segment);
    flow.countReplies(answered.length, values, bytes.length);
    if (segment.isBlocking) connection.markUnblocked(answered[0]?.reply ?? noReply);
    // Queued commands start synchronously, so that they can still join the batch of pipelined
    // commands that was waiting for these replies.
    if (flow.input.hasCommand) connection.startQueuedCommands();
    connection.scheduleFlush();
  }

  private endSegment(segment: Segment): void {
    this.flow.endReservation(segment);
    this.flow.queue?.end(segment.cohort, segment.cost);
    this.keysInFlight -= segment.keys;
    if (segment.startsRead) this.readsInFlight--;
    this.order.endCommand(segment.inFlight);
  }

  /**
   * Holds a reply back until the other nodes have its messages, or count its subscriptions.
   * Only the reply waits, so a pipeline needs no round trip for each command.
   */
  private holdForOtherNodes(pending: PendingReply, publishes: boolean): void {
    const { connection } = this;
    const { broker, peers } = this.context;
    const wait = publishes
      ? broker.relay.waitUntilDelivered()
      : peers?.subscriptions.waitUntilReplicated();
    if (wait === undefined) return;
    pending.isHeld = true;
    if (publishes) connection.messageDelivery = wait;
    void wait.then(() => {
      pending.isHeld = false;
      if (connection.messageDelivery === wait) connection.messageDelivery = undefined;
      connection.scheduleFlush();
    });
  }
}

/**
 * Returns whether a command waits for all earlier commands, and lets no later one start before its
 * reply. That holds for SELECT, and for commands that read or delete all keys, such as SCAN and FLUSHALL.
 */
function mustRunAlone(command: Command, argv: Argv, keys: readonly Buffer[]): boolean {
  if (keys.length === 0 && !command.flags.includes('fast')) return true;
  const subcommand = findSubcommand(command, argv);
  return (
    command.changesDatabase || subcommand?.hasLargeReply === true || subcommand?.runsAlone === true
  );
}
