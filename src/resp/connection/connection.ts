/**
 * The connection of one Redis client, with pipelining.
 *
 * Commands start as they arrive, and their replies are sent in the order of the commands. On the
 * plain port, they also take effect in that order, and consecutive ones execute as one job.
 *
 * On the cluster port, below cluster level 5 and with `--redis-plain-order slot`, a command waits
 * only for earlier commands that share a hash slot with it. For example, in `SET a 1`, `SET b 2`,
 * `GET a`, both SETs run concurrently and the GET waits for the first.
 */
import type { Socket } from 'node:net';
import { estimateCost } from '../../router/admission/admission-queue.js';
import {
  createClientDetails,
  type ClientBuffers,
  type ClientDetails,
  type ClientState,
  type ConnectedClient,
} from '../clients/client-state.js';
import type { Argv } from '../protocol/arguments.js';
import { AdmissionControl } from './admission.js';
import type { BufferBudget } from './buffers/buffer-budget.js';
import { FlowControl } from './buffers/flow-control.js';
import { countReplyValues } from './buffers/reply-estimate.js';
import { formatLimitError, measureArgv, type ParsedCommand } from '../protocol/command-reader.js';
import { findPermissionDenial } from '../definition/permissions.js';
import {
  extractKeys,
  findBlocking,
  findSubcommand,
  formatFullName,
  matchesArity,
  type Command,
  type CommandContext,
} from '../definition/command.js';
import {
  commands,
  parseCommandName,
  formatUnknownCommandError,
} from '../commands/command-table.js';
import { dispatchCommand } from '../execution/dispatch.js';
import { findDatabaseLevelError } from '../definition/database-level.js';
import { isRedirectCode, sampleKeys } from '../definition/key-samples.js';
import { keepsConnectionOrder } from '../definition/plain-port.js';
import { formatEndpoint } from '../clients/client-registry.js';
import { WaitingCommands } from './waiting-commands.js';
import {
  distantWriteWeight,
  queuedRepliesPerKey,
  subscriberBufferBytesMin,
  type ConnectionLimits,
} from './limits.js';
import { Login } from '../clients/login.js';
import { ReplyMode } from '../clients/reply-mode.js';
import type { PendingReply } from './reply-queue.js';
import { invalidateBlockedRead, trackCommand } from './cacheable-keys.js';
import { ClientTracking } from '../tracking/client-tracking.js';
import { Subscriptions } from '../pubsub/subscriptions.js';
import { encodeReply, error, getErrorCode, noReply, type Reply } from '../protocol/reply.js';
import { listOrderedSlots, PerSlotCommandOrder } from './slot-order.js';
import { Transaction } from './transaction.js';
import { findArgumentCountError } from '../definition/argument-count.js';
import { findArgumentSizeError } from '../definition/argument-size.js';
import { monitorCommand } from '../commands/server/monitor.js';

/**
 * An HTTP request parses as commands with these names. Such a command closes the connection, so
 * that a web page cannot make a browser send writes to a port that needs no password.
 */
const httpRequestMarkers: ReadonlySet<string> = new Set(['post', 'host:']);

interface BlockingCommand {
  readonly command: Command;
  readonly argv: readonly Buffer[];
  readonly abortController: AbortController;
  readonly pending: PendingReply;
  /** True if an invalidation was sent ahead of the command's reply. */
  isOvertaken?: boolean;
  /**
   * Receives the command's reply. CLIENT UNBLOCK sets this callback to learn whether it unblocked
   * the client.
   */
  onReply?: (reply: Reply) => void;
}

export class RespConnection implements ConnectedClient {
  readonly id: number;
  version: ClientState['version'] = 2;
  name = '';
  database: number;
  readonly defaultDatabase: number;
  readsReplicas = false;
  staleLevel: ClientState['staleLevel'];
  isClosing = false;
  isDisconnected = false;
  unblockReply = noReply;
  messageDelivery: ClientState['messageDelivery'];
  /** The blocking command in flight. No later command starts until this one has finished. */
  private blockedCommand: BlockingCommand | undefined;
  readonly transaction: Transaction;
  readonly login: Login;
  readonly subscriptions: Subscriptions;
  readonly tracking: ClientTracking;
  readonly replyMode = new ReplyMode();
  readonly details: ClientDetails;
  readonly socket: Socket;
  private readonly context: CommandContext;
  private readonly limits: ConnectionLimits;
  readonly admission: AdmissionControl;
  private readonly flow: FlowControl;
  private keysInFlight = 0;
  /** The invalidations beyond the limit of unread bytes, which large replies alone may exceed. */
  private excessBytes = 0;
  private largestMessageBytes = 0;
  private isHalfClosed = false;
  private isFlushScheduled = false;
  /** Resolves the promise of `stop()`. This field is set only during shutdown. */
  private resolveStop: (() => void) | undefined;
  private readonly commandOrder = new PerSlotCommandOrder();
  private readonly waitingCommands: WaitingCommands;
  /** True once the commands in database 0 take effect in order across slots. */
  private isOrdered = false;

  constructor(
    socket: Socket,
    id: number,
    {
      context,
      limits,
      buffers,
      tryAdmit,
    }: {
      readonly context: Omit<CommandContext, 'client'>;
      readonly limits: ConnectionLimits;
      readonly buffers: BufferBudget;
      /**
       * Called once, when the client has authenticated. Returns false if the node is at its
       * connection limit.
       */
      readonly tryAdmit: () => boolean;
    },
  ) {
    this.id = id;
    this.socket = socket;
    this.database = this.defaultDatabase = context.defaultDatabase;
    // The spread comes last, because a property after a spread would give each connection's context
    // its own V8 hidden class.
    this.context = { client: this, ...context };
    this.limits = limits;
    this.waitingCommands = new WaitingCommands(this.context, limits.unreadBytesMax);
    this.details = createClientDetails(context.store.monotonicMs());
    this.flow = new FlowControl(this, buffers, limits);
    this.transaction = new Transaction(limits);
    this.login = new Login(context.accessControl, socket);
    this.admission = new AdmissionControl(this.login, tryAdmit);
    this.subscriptions = new Subscriptions(context.broker, this);
    this.tracking = new ClientTracking(this, context.tracker);
    socket.on('data', (chunk) => {
      this.handleSocketData(chunk);
    });
    socket.on('drain', () => {
      this.scheduleFlush();
    });
    socket.on('close', () => {
      this.tracking.disable();
      this.subscriptions.unsubscribeAll();
      this.abortBlockedCommand();
    });
    // After a half-close, the client sends no more commands but still reads its replies.
    socket.on('end', () => {
      this.isHalfClosed = true;
      this.abortBlockedCommand();
      this.flushAndResume();
    });
  }

  get unblockSignal(): AbortSignal | undefined {
    return this.blockedCommand?.abortController.signal;
  }

  /**
   * Aborts the blocking command in flight, because the client is disconnecting or the node is
   * shutting down.
   */
  abortBlockedCommand(): void {
    this.isDisconnected = true;
    this.unblockReply = noReply;
    this.blockedCommand?.abortController.abort();
  }

  get buffers(): ClientBuffers {
    return {
      inputBytes: this.flow.input.bytes,
      replies: this.flow.replies.length,
      replyBytes: this.flow.unreadBytes,
    };
  }

  get isBlocked(): boolean {
    return this.blockedCommand !== undefined;
  }

  /**
   * Ends the blocking command with the given reply. Resolves to false if the client was not
   * blocked, or if an element arrived first.
   */
  unblock(reply: Reply): Promise<boolean> {
    const { blockedCommand } = this;
    if (blockedCommand === undefined || blockedCommand.abortController.signal.aborted)
      return Promise.resolve(false);
    this.unblockReply = reply;
    return new Promise((resolve) => {
      blockedCommand.onReply = (given) => {
        // WAIT ends with its count instead of the reply for a timeout.
        resolve(given === reply || blockedCommand.command.kind === 'node');
      };
      blockedCommand.abortController.abort();
    });
  }

  /**
   * Queues a pub/sub message after the pending replies. A subscriber that falls too far behind is
   * disconnected.
   */
  pushMessage(bytes: Buffer): void {
    const unreadMax = Math.max(this.limits.unreadBytesMax, subscriberBufferBytesMin);
    if (this.socket.destroyed) return;
    const { unreadBytes } = this.flow;
    // One message may be as large as the limit, so the largest unread message is not counted.
    const exemptBytes = Math.min(this.largestMessageBytes, unreadBytes);
    this.largestMessageBytes = Math.max(exemptBytes, bytes.length);
    if (unreadBytes - exemptBytes <= unreadMax) this.flow.replies.addMessage(bytes);
    else this.flow.evict(`it has more than ${unreadMax} bytes of unread messages`);
    this.scheduleFlush();
  }

  get isMonitor(): boolean {
    return this.context.clients.monitors.has(this.id);
  }

  /** Sends a line of MONITOR, or disconnects the client if it has lost the permission for that (rule D450). */
  pushMonitorLine(line: Buffer): void {
    if (this.isEnding || this.isHalfClosed) return;
    if (this.mayMonitor) this.pushMessage(line);
    else this.socket.destroy();
  }

  private get mayMonitor(): boolean {
    return findPermissionDenial(monitorCommand, [], this) === undefined;
  }

  private showToMonitors(command: Command, argv: Argv): void {
    const { clients, wallMs } = this.context;
    if (clients.monitors.isEmpty || command === monitorCommand) return;
    const { id: clientId, database } = this;
    const address = formatEndpoint(this.socket, 'remote');
    clients.monitors.showCommand({ command, argv, clientId, address, database, wallMs: wallMs() });
  }

  /** As in Redis, only a disconnect tells a subscriber that it has missed messages (rule D252). */
  onMessagesLost(agoMs: number): void {
    if (this.details.connectedAtMs <= this.context.store.monotonicMs() - agoMs)
      this.flow.evict('it may have missed messages that another node could not relay');
  }

  onPatternTooCostly(): void {
    this.flow.evict('its patterns take too long to match a channel: use shorter channel names');
  }

  pushInvalidation(bytes: Buffer, onWritten?: () => void, size = bytes.length): void {
    const { blockedCommand } = this;
    if (blockedCommand !== undefined) blockedCommand.isOvertaken = true;
    this.excessBytes =
      this.flow.unreadBytes > this.limits.unreadBytesMax ? this.excessBytes + size : 0;
    if (this.excessBytes > subscriberBufferBytesMin)
      this.flow.evict(`it has more than ${subscriberBufferBytesMin} bytes of unread invalidations`);
    else this.flow.replies.add({ reply: bytes, onWritten }, blockedCommand?.pending);
    this.scheduleFlush();
  }

  /**
   * Drains the connection during shutdown. No further command starts, so each command is either
   * answered or not applied. Resolves when the last reply has been written to the socket.
   *
   * The socket stays half-open until the client closes it or the listener's deadline passes. Even a
   * silent client may have unread replies, and would lose them if its next write met a closed socket.
   */
  stop(): Promise<void> {
    this.isClosing = true;
    this.subscriptions.unsubscribeAll();
    this.abortBlockedCommand();
    return new Promise((resolve) => {
      this.resolveStop = resolve;
      this.socket.once('close', resolve);
      this.flushAndResume();
    });
  }

  /**
   * Disconnects the client if it has lost the permission for one of its subscriptions, for its
   * blocking command or for MONITOR.
   */
  recheckPermissions(): void {
    const table = this.context.commands ?? commands;
    const subscriptions = this.subscriptions
      .toCommands()
      .map((argv) => ({ command: table.get(parseCommandName(argv[0])), argv }));
    const isDenied = [this.blockedCommand, ...subscriptions].some(
      (entry) =>
        entry?.command !== undefined &&
        findPermissionDenial(entry.command, entry.argv, this) !== undefined,
    );
    if (isDenied) this.socket.destroy();
    if (this.isMonitor && !this.mayMonitor) this.socket.destroy();
    this.tracking.recheckPermissions();
  }

  private handleSocketData(chunk: Buffer): void {
    // During shutdown, input is read and discarded. Closing a socket with unread input would reset
    // the connection and drop replies in transit.
    if (this.resolveStop !== undefined) return;
    if (this.socket.writableFinished) {
      // The client has received its last reply, but might keep sending forever.
      this.socket.destroy();
      return;
    }
    this.details.lastInputAtMs = this.context.store.monotonicMs();
    if (!this.isClosing) this.flow.input.receive(chunk);
    this.startQueuedCommands();
  }

  /**
   * Starts queued commands as far as the limits allow, and then pauses or resumes reading from the
   * socket.
   */
  startQueuedCommands(): void {
    const { flow } = this;
    const { input } = flow;
    for (let started = 0; input.hasCommand && !this.isEnding; started++) {
      const parsed = !this.isAtCapacity() && flow.mayStart(started) ? input.take() : undefined;
      if (parsed === undefined) break;
      this.replyMode.beginCommand();
      if (this.isAwaitingAdmission) this.closeWithError(this.admission.checkCommand(parsed));
      if (!this.isClosing) this.handleCommand(parsed);
    }
    if (this.isAwaitingAdmission && input.isExhausted && this.keysInFlight === 0)
      this.closeWithError(this.admission.checkSize(input.reader.partialCommandSize));
    if (this.isEnding) input.clear();
    if (this.isClosing || this.isHalfClosed) this.endIfAnswered();
    flow.regulate();
  }

  /** Returns whether the commands that have not started are to be dropped. */
  private get isEnding(): boolean {
    return this.isClosing || this.socket.destroyed;
  }

  private get isAwaitingAdmission(): boolean {
    return !this.admission.isAdmitted && !this.isEnding;
  }

  /** Sends the error and then closes the connection. Does nothing if `message` is undefined. */
  private closeWithError(message: string | undefined): void {
    if (message === undefined) return;
    this.isClosing = true;
    this.queueReply(error(message));
  }

  private isAtCapacity(): boolean {
    const { keysInFlightMax, unreadBytesMax } = this.limits;
    return (
      this.keysInFlight >= keysInFlightMax ||
      this.flow.replies.length >= queuedRepliesPerKey * keysInFlightMax ||
      this.flow.unreadBytes > unreadBytesMax
    );
  }

  private handleCommand(parsed: ParsedCommand): void {
    if (parsed.kind === 'tooLarge') {
      this.tracking.onCommandArrived('');
      this.rejectCommand('', formatLimitError(parsed.limit, this.limits));
      return;
    }
    if (parsed.kind === 'broken') {
      this.closeWithError(`ERR Protocol error: ${parsed.reason}`);
      return;
    }
    const { argv } = parsed;
    const name = parseCommandName(argv[0]);
    const command = (this.context.commands ?? commands).get(name);
    this.details.lastCommand = command === undefined ? 'NULL' : formatFullName(command, argv);
    this.details.hasWritten ||= command?.flags.includes('write') === true;
    this.tracking.onCommandArrived(name);
    if (httpRequestMarkers.has(name)) {
      this.isClosing = true;
      this.queueReply(error('ERR this port is for Redis clients, not for HTTP'));
    } else if (command === undefined) this.rejectCommand(name, formatUnknownCommandError(argv));
    else if (!matchesArity(command, argv)) {
      this.context.onArityError(name);
      this.rejectCommand(name, `ERR wrong number of arguments for '${name}' command`);
    } else if (this.version === 2 && this.subscriptions.isActive && !command.allowedWhileSubscribed)
      // A subscribed RESP2 client could not distinguish this command's reply from a pub/sub
      // message.
      this.rejectCommand(
        name,
        `ERR Can't execute '${name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context`,
      );
    else {
      const denial =
        findArgumentCountError(command, argv.length, this.context) ??
        findArgumentSizeError(command, argv, this.context.store.limits) ??
        findPermissionDenial(command, argv, this) ??
        this.findLevelDenial(command) ??
        this.findStandbyDenial(command);
      if (denial !== undefined) {
        if (this.login.hasCertificateExpired) this.isClosing = true;
        this.rejectCommand(name, denial);
        return;
      }
      this.showToMonitors(command, argv);
      if (this.transaction.shouldIntercept(command)) this.passToTransaction(command, argv);
      else this.startCommand(command, argv, extractKeys(command, argv));
    }
  }

  /** With `--redis-plain-database`, a client is in a numbered database without SELECT's check. */
  private findLevelDenial({ kind, flags }: Command): string | undefined {
    const failure = findDatabaseLevelError(this.database, this.context.features);
    if (failure === undefined || (kind === 'node' && flags.includes('fast'))) return undefined;
    return `ERR ${failure.message}`;
  }

  /** A standby still answers the commands with which clients connect and operators inspect it. */
  private findStandbyDenial({ flags }: Command): string | undefined {
    const refusal = this.context.findRefusal();
    if (refusal === undefined || flags.every((flag) => flag === 'fast')) return undefined;
    return `CLUSTERDOWN ${refusal.message}`;
  }

  private passToTransaction(command: Command, argv: Argv): void {
    const { memoryBytes } = this.transaction;
    const decision = this.transaction.handleCommand(command, argv, this.context);
    this.countKeys(
      command,
      extractKeys(command, argv),
      decision.kind === 'reply' ? decision.reply : noReply,
    );
    if (decision.kind === 'reply') this.queueReply(decision.reply);
    else
      this.startCommand(decision.command, argv, decision.keys, {
        readKeys: decision.readKeys,
        memoryBytes,
      });
  }

  private rejectCommand(name: string, message: string): void {
    this.queueReply(this.transaction.rejectCommand(name, message));
  }

  private startCommand(
    command: Command,
    argv: Argv,
    keys: readonly Buffer[],
    queued?: { readonly readKeys: Argv | undefined; readonly memoryBytes: number },
  ): void {
    const pending: PendingReply = { reply: undefined };
    this.flow.replies.add(pending);
    trackCommand(this.tracking, command, argv, queued?.readKeys);
    const { publishes } = command;
    // After an upgrade, the first ordered command waits for all that were ordered only by slot (D178).
    const startsOrder = !this.isOrdered && keys.length > 0 && keepsConnectionOrder(this.context);
    this.isOrdered ||= startsOrder;
    const isOrdered = this.isOrdered || this.database !== 0;
    const slots = listOrderedSlots(keys, isOrdered, publishes);
    // A command that reads or deletes all keys, such as SCAN or FLUSHALL, waits for all earlier
    // commands and runs alone.
    const isScan = keys.length === 0 && !command.flags.includes('fast');
    // A blocking command also runs alone, so no later command starts before it finishes.
    const isBlocked =
      command.kind === 'node' ? command.blocks : findBlocking(command, argv) !== undefined;
    const subcommand = findSubcommand(command, argv);
    const isAloneSubcommand = subcommand?.hasLargeReply === true || subcommand?.runsAlone === true;
    // Earlier commands of a pipeline must still run with the old user and protocol version.
    const changesLogin = this.isOrdered && (command.name === 'auth' || command.name === 'hello');
    const runsAlone =
      isScan || isBlocked || isAloneSubcommand || command.changesDatabase || changesLogin;
    if (isBlocked) this.markBlocked(command, argv, pending);
    const followsAll = runsAlone || publishes || startsOrder;
    const values = countReplyValues(command, argv, keys.length);
    const keyWeight = values === 0 && this.limits.isDistant?.() === true ? distantWriteWeight : 1;
    const weight = runsAlone ? this.limits.keysInFlightMax : keyWeight * Math.max(1, keys.length);
    this.keysInFlight += weight;
    const argumentBytes = measureArgv(argv) + (queued?.memoryBytes ?? 0);
    const expectedBytes = this.flow.beginCommand(argumentBytes, values);
    const cost = estimateCost(Math.max(1, keys.length), argumentBytes);
    const cohort = this.flow.queue?.begin(cost);
    const recordResult = this.context.onCommand(command.name, isBlocked);
    const { user } = this.login;
    const done = (answer: Reply): void => {
      const { slowLog, wallMs } = this.context;
      const durationMs = recordResult(this.countError(answer));
      // The commands of a transaction were counted when they were queued.
      if (queued === undefined) this.countKeys(command, keys, answer);
      // The time that a blocking command waits for data is not a latency.
      if (slowLog.isSlow(durationMs) && !isBlocked)
        slowLog.add({ command, argv, client: this, user, durationMs, wallMs: wallMs() });
      // As in Redis, CLIENT REPLY does not silence the confirmations of subscriptions.
      const isDropped = (isMuted && answer.kind !== 'several') || this.socket.destroyed;
      const sent = encodeReply(isDropped ? noReply : answer, changesLogin ? this.version : version);
      if (publishes || answer.kind === 'several') this.holdForOtherNodes(pending, publishes);
      this.flow.replies.finish(pending, sent);
      this.flow.endCommand(argumentBytes, values, expectedBytes, sent.length);
      this.flow.queue?.end(cohort, cost);
      this.keysInFlight -= weight;
      if (isBlocked) this.markUnblocked(answer);
      this.commandOrder.endCommand(inFlight, this.waitingCommands.closeBatch);
      // Queued commands start synchronously, so that they can still join the batch of pipelined
      // commands that was waiting for this reply.
      if (this.flow.input.hasCommand) this.startQueuedCommands();
      this.scheduleFlush();
    };
    const hasJoined = this.waitingCommands.joinBatch(slots, command, argv, done);
    const earlier = hasJoined
      ? undefined
      : this.commandOrder.findPredecessors(followsAll ? undefined : slots);
    const inFlight = this.commandOrder.beginCommand(slots);
    const startsPipeline =
      isOrdered && this.flow.input.hasCommand && command.kind === 'slot' && !runsAlone;
    if (earlier?.length === 0 && !startsPipeline && !this.socket.destroyed)
      dispatchCommand(command, argv, this.context, done);
    else if (earlier !== undefined)
      this.waitingCommands.executeAfter(earlier, slots, command, argv, done);
    // These are read after the dispatch, because HELLO and CLIENT REPLY affect their own replies.
    const { version } = this;
    const { isMuted } = this.replyMode;
  }

  /**
   * Holds a reply back until the other nodes have its messages (rule D800), or count its subscriptions
   * (rule D600). Only the reply waits, so a pipeline needs no round trip for each command.
   */
  private holdForOtherNodes(pending: PendingReply, publishes: boolean): void {
    const { broker, peers } = this.context;
    const wait = publishes
      ? broker.relay.waitUntilDelivered()
      : peers?.subscriptions.waitUntilReplicated();
    if (wait === undefined) return;
    pending.isHeld = true;
    if (publishes) this.messageDelivery = wait;
    void wait.then(() => {
      pending.isHeld = false;
      if (this.messageDelivery === wait) this.messageDelivery = undefined;
      this.scheduleFlush();
    });
  }

  /** Counts a command's keys for `quorate kv hot`, unless the reply sends the client to another node. */
  private countKeys(command: Command, keys: readonly Buffer[], reply: Reply): void {
    if (!isRedirectCode(getErrorCode(reply)))
      sampleKeys(this.context.keySampler, command, keys, this.database);
  }

  /** Counts the reply if it is an error. Returns its error code, or ''. */
  private countError(reply: Reply): string {
    const code = getErrorCode(reply);
    if (code !== '') this.context.clients.countErrorReply(code);
    return code;
  }

  private markBlocked(command: Command, argv: Argv, pending: PendingReply): void {
    this.blockedCommand = { command, argv, pending, abortController: new AbortController() };
    if (this.isDisconnected) this.blockedCommand.abortController.abort();
  }

  private markUnblocked(reply: Reply): void {
    const blocked = this.blockedCommand;
    blocked?.onReply?.(reply);
    this.blockedCommand = undefined;
    if (blocked?.isOvertaken === true)
      invalidateBlockedRead(this.tracking, blocked.command, blocked.argv);
    // As in Redis, if the client disconnected while it was blocked, its remaining pipelined
    // commands are dropped.
    if (reply === noReply) this.isClosing = true;
  }

  private queueReply(reply: Reply): void {
    this.flow.chargeImmediateReply();
    this.countError(reply);
    const bytes = encodeReply(this.replyMode.isMuted ? noReply : reply, this.version);
    this.flow.replies.add({ reply: bytes });
    this.scheduleFlush();
  }

  /**
   * Schedules a flush for after the pending promise callbacks, so that the replies to a pipeline
   * need only one socket write.
   */
  private scheduleFlush(): void {
    if (this.isFlushScheduled) return;
    this.isFlushScheduled = true;
    process.nextTick(this.flushAndResume);
  }

  private readonly flushAndResume = (): void => {
    this.isFlushScheduled = false;
    this.flow.replies.flush();
    this.startQueuedCommands();
  };

  /** Closes the node's half of the connection once every command has its reply written. */
  private endIfAnswered(): void {
    if (this.flow.replies.length > 0 || !this.flow.input.isExhausted) return;
    this.tracking.disable();
    this.socket.end();
    this.resolveStop?.();
  }
}
