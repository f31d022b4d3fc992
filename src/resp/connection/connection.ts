/**
 * The connection of one Redis client, with pipelining.
 *
 * Commands start as they arrive, and their replies are sent in the order of the commands. A command
 * waits only for earlier commands that share a hash slot with it. For example, in `SET a 1`, `SET b
 * 2`, `GET a`, both SETs run concurrently and the GET waits for the first. A pipeline over many
 * keys is therefore as fast as many separate clients.
 */
import type { Socket } from 'node:net';
import { slotOf, type Slot } from '../../slots/slot.js';
import { Admission } from './admission.js';
import { CommandReader, type ReadCommand, type ReaderLimits } from '../protocol/command-reader.js';
import { refusalOf } from '../execution/permissions.js';
import {
  keysOf,
  matchesArity,
  type Argv,
  type Caller,
  type Command,
  type CommandContext,
} from '../command.js';
import { commands, findCommand, nameOf, unknownCommand } from '../command-table.js';
import { dispatchCommand, dispatchCommandAsync } from '../execution/dispatch.js';
import { connectionClosed } from '../protocol/errors.js';
import { Gathering } from './command-batch.js';
import { Login } from './login.js';
import { Listening } from '../pubsub/subscriptions.js';
import { encodeReply, error, errorCodeOf, silence, type Reply } from '../protocol/reply.js';
import { messageSlot, SlotOrder } from './slot-order.js';
import { Transaction } from './transaction.js';

export interface ConnectionLimits extends ReaderLimits {
  /**
   * Limits the total number of keys of the commands in flight, because each key may add a value to
   * a reply.
   */
  readonly runningMax: number;
  /** No further command starts while the client has more than this many bytes of unread replies. */
  readonly unreadBytesMax: number;
  /** Overrides the default timeout for a stalled client. */
  readonly silentMsMax?: number;
}

/**
 * The reply queue holds this many entries for each key that may be in flight, because finished
 * replies wait for earlier ones.
 */
const placesPerKey = 8;
/** A client that sends more than this many bytes while it is blocked is disconnected. */
const aheadBytesMax = 1024 * 1024;
/**
 * A subscriber may always have this many unread bytes, however many clients share the output limit,
 * because another node can relay this much at once.
 */
const toldBytesMin = 2 * 1024 * 1024;
/**
 * A client is disconnected after this time if it reads no replies, stalls within a command, or
 * keeps a half-closed connection open.
 */
const silentMsMax = 30_000;
/**
 * During shutdown, a client that has received its last reply is disconnected after being idle for
 * this time.
 */
const lingerMs = 100;
const anonymousPieceBytes = 2048;
/**
 * These "commands" reveal an HTTP request. They close the connection, so that a web page cannot
 * write through a port that trusts its network.
 */
const ofHttp: ReadonlySet<string> = new Set(['post', 'host:']);

/**
 * An entry in the ordered queue of replies. `reply` is undefined while the command is in flight.
 */
interface Place {
  reply: Buffer | undefined;
}

interface BlockingCommand {
  readonly command: Command;
  readonly words: readonly Buffer[];
  readonly ending: AbortController;
  /**
   * Receives the command's reply. CLIENT UNBLOCK sets this callback to learn whether it unblocked
   * the client.
   */
  onReply?: (reply: Reply) => void;
}

export class RespConnection implements Caller {
  readonly id: number;
  version: Caller['version'] = 2;
  name = '';
  readsReplicas = false;
  isLeaving = false;
  isGone = false;
  farewell = silence;
  /**
   * While a command is blocked, the client is disconnected if the socket's `bytesRead` exceeds this
   * value.
   */
  private readMax = 0;
  /** The blocking command in flight. No later command starts until this one has finished. */
  private waiting: BlockingCommand | undefined;
  readonly transaction: Transaction;
  readonly login: Login;
  readonly listening: Listening;
  private readonly socket: Socket;
  private readonly context: CommandContext;
  private readonly limits: ConnectionLimits;
  private readonly reader: CommandReader;
  private readonly admission: Admission;
  /**
   * The commands that are parsed but not yet started. For backpressure, the socket is paused while
   * this queue is not empty.
   */
  private readonly queue: ReadCommand[] = [];
  private readonly places: Place[] = [];
  private running = 0;
  private hasEnded = false;
  private isSending = false;
  /** Resolves the promise of `stop()`. This field is set only during shutdown. */
  private onStopped: (() => void) | undefined;
  /** The size of the finished replies that are not yet written to the socket. */
  private heldBytes = 0;
  private readonly order = new SlotOrder();
  /** For each slot, the latest batch of pipelined commands, which later commands may join. */
  private readonly gatherings = new Map<Slot, Gathering>();
  private readonly endGathering = (slot: Slot): void => {
    if (this.gatherings.size > 0) this.gatherings.delete(slot);
  };

  constructor(
    socket: Socket,
    id: number,
    {
      context,
      limits,
      takePlace = () => true,
    }: {
      readonly context: Omit<CommandContext, 'caller'>;
      readonly limits: ConnectionLimits;
      /**
       * Called once, when the client has authenticated. Returns false if the node is at its
       * connection limit.
       */
      readonly takePlace?: () => boolean;
    },
  ) {
    this.id = id;
    this.socket = socket;
    // The spread comes last, because a property after a spread would give each connection's context
    // its own V8 hidden class.
    this.context = { caller: this, ...context };
    this.limits = limits;
    this.reader = new CommandReader(limits);
    this.transaction = new Transaction(limits.commandBytesMax);
    this.login = new Login(context.accessControl, socket);
    this.admission = new Admission(this.login, takePlace);
    this.listening = new Listening(context.messages, this);
    socket.on('data', (piece) => {
      this.take(piece);
    });
    socket.on('timeout', () => {
      if (this.waitsForClient) socket.destroy();
      else socket.setTimeout(0);
    });
    socket.on('drain', () => {
      this.pump();
    });
    socket.on('close', () => {
      this.reader.close();
      this.listening.endAll();
      this.part();
    });
    // After a half-close, the client sends no more commands but still reads its replies.
    socket.on('end', () => {
      this.hasEnded = true;
      this.part();
      this.send();
    });
  }

  get unblocked(): AbortSignal | undefined {
    return this.waiting?.ending.signal;
  }

  /**
   * Aborts the blocking command in flight, because the client is disconnecting or the node is
   * shutting down.
   */
  part(): void {
    this.isGone = true;
    this.farewell = silence;
    this.waiting?.ending.abort();
  }

  /**
   * Returns whether the node is waiting for the client to read replies, complete a command, or
   * close its half of the connection.
   */
  private get waitsForClient(): boolean {
    const { socket } = this;
    if (socket.writableLength > 0 || socket.writableEnded) return true;
    return this.reader.isUnfinished && this.queue.length === 0 && this.running === 0;
  }

  /**
   * Starts the stall timer if the node is waiting for the client. The timer is off otherwise,
   * because restarting it on every read and write costs time.
   */
  private watchSilence(): void {
    if (this.waitsForClient && !this.socket.timeout)
      this.socket.setTimeout(this.limits.silentMsMax ?? silentMsMax);
  }

  get isWaiting(): boolean {
    return this.waiting !== undefined;
  }

  /**
   * Ends the blocking command with the given reply. Resolves to false if the client was not
   * blocked, or if an element arrived first.
   */
  unblock(reply: Reply): Promise<boolean> {
    const { waiting } = this;
    if (waiting === undefined || waiting.ending.signal.aborted) return Promise.resolve(false);
    this.farewell = reply;
    return new Promise((resolve) => {
      waiting.onReply = (given) => {
        resolve(given === reply);
      };
      waiting.ending.abort();
    });
  }

  /**
   * Queues a pub/sub message after the pending replies. A subscriber that falls too far behind is
   * disconnected.
   */
  tell(bytes: Buffer): void {
    const unreadMax = Math.max(this.limits.unreadBytesMax, toldBytesMin);
    if (this.heldBytes + this.socket.writableLength > unreadMax) {
      this.socket.destroy();
      return;
    }
    this.heldBytes += bytes.length;
    this.places.push({ reply: bytes });
    this.sendSoon();
  }

  /**
   * Drains the connection during shutdown. No further command starts, so each command is either
   * answered or not applied. Resolves when the last reply has been written to the socket.
   */
  stop(): Promise<void> {
    this.isLeaving = true;
    this.listening.endAll();
    this.part();
    return new Promise((resolve) => {
      this.onStopped = resolve;
      this.socket.once('close', resolve);
      this.socket.once('finish', () => this.socket.setTimeout(lingerMs));
      this.send();
    });
  }

  /**
   * Disconnects the client if it has lost the permission for one of its subscriptions or for its
   * blocking command.
   */
  checkRights(): void {
    const subscriptions = this.listening
      .toCommands()
      .map((words) => ({ command: findCommand(words[0]), words }));
    const isRefused = [this.waiting, ...subscriptions].some(
      (each) =>
        each?.command !== undefined && refusalOf(each.command, each.words, this) !== undefined,
    );
    if (isRefused) this.socket.destroy();
  }

  private take(piece: Buffer): void {
    // During shutdown, input is read and discarded. Closing a socket with unread input would reset
    // the connection and drop replies in transit.
    if (this.onStopped !== undefined) return;
    if (this.socket.writableFinished) {
      // The client has received its last reply, but might keep sending forever.
      this.socket.destroy();
      return;
    }
    // One socket read can hold 30,000 commands. An unauthenticated client's input is parsed in
    // small chunks, so that parsing stops at the admission limit.
    let rest = piece;
    while (this.isAnonymous && rest.length > anonymousPieceBytes) {
      this.parse(rest.subarray(0, anonymousPieceBytes));
      rest = rest.subarray(anonymousPieceBytes);
    }
    if (!this.isLeaving) this.parse(rest);
    this.watchSilence();
  }

  private parse(piece: Buffer): void {
    for (const read of this.reader.push(piece)) this.queue.push(read);
    this.pump();
  }

  /**
   * Starts queued commands as far as the limits allow, and then pauses or resumes reading from the
   * socket.
   */
  private pump(): void {
    // Commands that have not started are dropped when the client disconnects.
    if (this.socket.destroyed) this.queue.length = 0;
    while (!this.isFull()) {
      const read = this.queue.shift();
      if (read === undefined) break;
      if (this.isAnonymous) this.leaveWith(this.admission.checkCommand(read));
      if (!this.isLeaving) this.begin(read);
    }
    if (this.isAnonymous && this.queue.length === 0 && this.running === 0)
      this.leaveWith(this.admission.check(this.reader.unfinishedSize));
    // The socket is never paused while the client is blocked, because a disconnect would then go
    // unnoticed.
    if (this.isWaiting && this.socket.bytesRead > this.readMax) this.socket.destroy();
    else if (this.queue.length > 0 && !this.isWaiting) this.socket.pause();
    else if (this.socket.isPaused()) this.socket.resume();
  }

  private get isAnonymous(): boolean {
    return !this.admission.isAdmitted && !this.isLeaving && !this.socket.destroyed;
  }

  /** Sends the error and then closes the connection. Does nothing if `message` is undefined. */
  private leaveWith(problem: string | undefined): void {
    if (problem === undefined) return;
    this.isLeaving = true;
    this.answerWith(error(problem));
  }

  private isFull(): boolean {
    const { runningMax, unreadBytesMax } = this.limits;
    return (
      this.running >= runningMax ||
      this.places.length >= placesPerKey * runningMax ||
      this.heldBytes + this.socket.writableLength > unreadBytesMax
    );
  }

  private begin(read: ReadCommand): void {
    if (read.kind === 'tooLarge') {
      this.refuse('', `ERR ${read.what} is over the limit of ${read.limit}`);
      return;
    }
    if (read.kind === 'broken') {
      this.leaveWith(`ERR Protocol error: ${read.why}`);
      return;
    }
    const { words } = read;
    const name = nameOf(words[0]);
    const command = commands.get(name);
    if (ofHttp.has(name)) {
      this.isLeaving = true;
      this.answerWith(error('ERR this port is for Redis clients, not for HTTP'));
    } else if (command === undefined) this.refuse(name, unknownCommand(words));
    else if (!matchesArity(command, words)) {
      this.context.onMalformed?.(name);
      this.refuse(name, `ERR wrong number of arguments for '${name}' command`);
    } else if (this.version === 2 && this.listening.isActive && !command.allowedWhileSubscribed)
      // A subscribed RESP2 client could not distinguish this command's reply from a pub/sub
      // message.
      this.refuse(
        name,
        `ERR Can't execute '${name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context`,
      );
    else {
      const refusal = refusalOf(command, words, this);
      if (refusal !== undefined) {
        if (this.login.hasExpired) this.isLeaving = true;
        this.refuse(name, refusal);
        return;
      }
      if (this.transaction.intercepts(command)) this.passToTransaction(command, words);
      else this.run(command, words, keysOf(command, words));
    }
  }

  private passToTransaction(command: Command, words: Argv): void {
    const decision = this.transaction.enter(command, words, this.context);
    if (decision.kind === 'reply') this.answerWith(decision.reply);
    else this.run(decision.command, words, decision.keys);
  }

  private refuse(name: string, problem: string): void {
    this.answerWith(this.transaction.refuse(name, problem));
  }

  private run(command: Command, words: Argv, keys: readonly Buffer[]): void {
    const place: Place = { reply: undefined };
    this.places.push(place);
    const all = keys.map((key) => slotOf(key));
    const { publishes } = command;
    if (publishes) all.push(messageSlot);
    const slots = all.length > 1 ? [...new Set(all)] : all;
    // A command that reads or deletes all keys, such as SCAN or FLUSHALL, waits for all earlier
    // commands and runs alone.
    const isScan = keys.length === 0 && !command.flags.includes('fast');
    // A blocking command also runs alone, so no later command starts before it finishes.
    const isWaiting = command.kind === 'slot' && command.blocking !== undefined;
    const isAlone = isScan || isWaiting;
    if (isWaiting) this.beginWaiting(command, words);
    const earlier = this.order.earlier(isAlone || publishes ? undefined : slots);
    const weight = isAlone ? this.limits.runningMax : Math.max(1, keys.length);
    this.running += weight;
    const unanswered = this.order.begin(slots);
    const count = this.context.onCommand?.(command.name);
    const done = (answer: Reply): void => {
      count?.(errorCodeOf(answer));
      place.reply = encodeReply(answer, version);
      this.heldBytes += place.reply.length;
      this.running -= weight;
      if (isWaiting) this.endWaiting(answer);
      this.order.end(unanswered, this.endGathering);
      // Queued commands start right now, so that they join the batch that was waiting for this
      // reply.
      if (this.queue.length > 0) this.pump();
      this.sendSoon();
    };
    if (earlier.length === 0 && !this.socket.destroyed)
      dispatchCommand(command, words, this.context, done);
    else void this.replyAfter(earlier, slots, command, words).then(done);
    // The protocol version is read after the dispatch, so that HELLO's own reply uses the version
    // that HELLO has just set.
    const { version } = this;
  }

  private beginWaiting(command: Command, words: readonly Buffer[]): void {
    this.readMax = this.socket.bytesRead + aheadBytesMax;
    this.waiting = { command, words, ending: new AbortController() };
    if (this.isGone) this.waiting.ending.abort();
  }

  private endWaiting(reply: Reply): void {
    this.waiting?.onReply?.(reply);
    this.waiting = undefined;
    // As in Redis, the rest of the pipeline is dropped when its client went away while it was blocked.
    if (reply === silence) this.isLeaving = true;
  }

  /**
   * Executes a command after the earlier commands that it depends on, in a batch with others on the
   * same slot if possible. Never rejects.
   */
  private replyAfter(
    earlier: readonly Promise<void>[],
    slots: readonly Slot[],
    command: Command,
    words: readonly Buffer[],
  ): Promise<Reply> {
    const [slot] = slots;
    const [before] = earlier;
    const isPlain = command.kind === 'slot' && command.blocking === undefined;
    if (isPlain && slots.length === 1 && slot !== undefined && before !== undefined) {
      const reply =
        this.gatherings.get(slot)?.add(command, words) ??
        this.gather(slot, before).add(command, words);
      if (reply !== undefined) return reply;
    }
    // The open batches of these slots are closed, so that later commands cannot overtake this one
    // by joining them.
    slots.forEach(this.endGathering);
    return Promise.all(earlier).then(() =>
      this.socket.destroyed ? connectionClosed : dispatchCommandAsync(command, words, this.context),
    );
  }

  private gather(slot: Slot, earlier: Promise<void>): Gathering {
    const gathering = new Gathering(earlier, this.context, () => this.whenTaken());
    this.gatherings.set(slot, gathering);
    return gathering;
  }

  /**
   * Resolves to true when the client has read most of its replies, or to false when the client has
   * disconnected.
   */
  private async whenTaken(): Promise<boolean> {
    const { socket } = this;
    while (!socket.destroyed && socket.writableLength > this.limits.unreadBytesMax)
      await new Promise<void>((resolve) => {
        const goOn = (): void => {
          socket.off('drain', goOn);
          socket.off('close', goOn);
          resolve();
        };
        socket.on('drain', goOn);
        socket.on('close', goOn);
      });
    return !socket.destroyed;
  }

  private answerWith(reply: Reply): void {
    const bytes = encodeReply(reply, this.version);
    this.heldBytes += bytes.length;
    this.places.push({ reply: bytes });
    this.sendSoon();
  }

  /**
   * Schedules a flush for after the pending promise callbacks, so that the replies to a pipeline
   * need only one socket write.
   */
  private sendSoon(): void {
    if (this.isSending) return;
    this.isSending = true;
    process.nextTick(this.sendNow);
  }

  private readonly sendNow = (): void => {
    this.isSending = false;
    this.send();
    this.pump();
  };

  /** Writes all finished replies at the head of the queue to the socket in one call. */
  private send(): void {
    const ready: Buffer[] = [];
    for (const { reply } of this.places) {
      if (reply === undefined) break;
      ready.push(reply);
      this.heldBytes -= reply.length;
    }
    this.places.splice(0, ready.length);
    const [first] = ready;
    if (first !== undefined && !this.socket.destroyed)
      this.socket.write(ready.length === 1 ? first : Buffer.concat(ready));
    const isOver = (this.isLeaving || this.hasEnded) && this.places.length === 0;
    if (isOver && (this.isLeaving || this.queue.length === 0)) this.socket.end();
    if (isOver) this.onStopped?.();
    this.watchSilence();
  }
}
