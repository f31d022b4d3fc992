/**
 * The bookkeeping of started commands, which is done once per segment.
 *
 * A segment is a series of commands that start together, execute in the same batch, and have
 * adjacent replies. They share one entry in the reply queue, one memory reservation, one admission,
 * one timer and one output buffer. For example, a pipeline of 16 GETs is one segment, and so is a
 * single GET. Errors, statistics and the slow log still see each command.
 */
import type { CountCommands } from '../../observe/meters.js';
import type { Cohort } from '../../router/admission/concurrency-limit.js';
import type { Command, CommandContext } from '../definition/command.js';
import { isRedirectCode, sampleKeys } from '../definition/key-samples.js';
import type { Argv } from '../protocol/arguments.js';
import { connectionClosedReply } from '../protocol/errors.js';
import {
  encodeReplies,
  getErrorCode,
  noReply,
  type Reply,
  type RespVersion,
} from '../protocol/reply.js';
import type { Reservation } from './buffers/flow-control.js';
import type { PendingReply } from './reply-queue.js';
import type { InFlightCommand } from './slot-order.js';

export interface StartedCommand {
  readonly command: Command;
  readonly argv: Argv;
  readonly keys: readonly Buffer[];
  /** The number of stored values that the reply may hold. */
  readonly values: number;
  /** True for EXEC, whose keys were counted for `quorate kv hot` when its commands were queued. */
  readonly areKeysCounted: boolean;
  readonly segment: Segment;
  /** Set once the command has been executed. */
  reply: Reply | undefined;
}

export class Segment implements PendingReply, Reservation {
  reply: Buffer | undefined;
  isHeld = false;
  isFinal = false;
  commands = 0;
  argumentBytes = 0;
  replyBytes = 0;
  /** The number of commands that have no reply yet. */
  unanswered = 0;
  /** The segment's share of the connection's limit on keys in flight. */
  keys = 0;
  /** The work that admission control counts for the segment. */
  cost = 0;
  /** The handle that admission control returns when the segment begins, and needs when it ends. */
  cohort: Cohort | undefined;
  /** True if these commands begin a read, and so take one of the connection's `readsInFlightMax` places until they end. */
  startsRead = false;
  /** True if the segment consists of a blocking command. */
  isBlocking = false;
  /** The protocol version of the replies. It is undefined for HELLO and AUTH, which answer in the version that they leave. */
  version: RespVersion | undefined;
  /** True if CLIENT REPLY has turned the replies off. */
  isMuted = false;
  /** Identifies the batch in which the commands execute. It is undefined if the only command executes alone. */
  readonly batch: object | undefined;
  readonly inFlight: InFlightCommand;
  private readonly context: CommandContext;
  private readonly user: string | undefined;
  private readonly countCommands: CountCommands;

  constructor(context: CommandContext, inFlight: InFlightCommand, batch: object | undefined) {
    this.context = context;
    this.inFlight = inFlight;
    this.batch = batch;
    this.user = context.client.login.user;
    this.countCommands = context.startCommands();
  }

  /** Adds answered commands to the statistics. Neighbours with the same name and result are counted in one step. */
  record(answered: readonly StartedCommand[]): void {
    const { clients, keySampler, client } = this.context;
    let first = 0;
    let end = 0;
    for (const { command, keys, areKeysCounted, reply = noReply } of answered) {
      const code = getErrorCode(reply);
      if (code !== '') clients.countErrorReply(code);
      if (!areKeysCounted && !isRedirectCode(code))
        sampleKeys(keySampler, command, keys, client.database);
      const next = answered[++end];
      if (next?.command === command && getErrorCode(next.reply ?? noReply) === code) continue;
      const durationMs = this.countCommands(command.name, code, end - first, this.isBlocking);
      // The time that a blocking command waits for data is not a latency.
      if (this.context.slowLog.isSlow(durationMs) && !this.isBlocking)
        this.logSlow(answered.slice(first, end), durationMs);
      first = end;
    }
  }

  private logSlow(commands: readonly StartedCommand[], durationMs: number): void {
    const { slowLog, client, wallMs } = this.context;
    for (const { command, argv } of commands)
      slowLog.add({ command, argv, client, user: this.user, durationMs, wallMs: wallMs() });
  }

  /** Returns the bytes that the client gets for answered commands. */
  encode(answered: readonly StartedCommand[]): Buffer {
    const { client } = this.context;
    const sent: Reply[] = [];
    for (const { reply = noReply } of answered) {
      if (reply === connectionClosedReply || client.socket.destroyed) break;
      // As in Redis, CLIENT REPLY does not silence the confirmations of subscriptions.
      if (!this.isMuted || reply.kind === 'several') sent.push(reply);
    }
    return encodeReplies(sent, this.version ?? client.version);
  }
}
