/**
 * One Redis client. Its commands begin as they come and are answered in their order. A command waits for earlier ones
 * only where they have a slot in common, so a pipeline over many keys is as fast as many clients.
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
  /** Keys of the commands that run at the same time: each may bring a value. */
  readonly runningMax: number;
  /** Replies that the client has not read; no further command begins then. */
  readonly unreadBytesMax: number;
  /** Replaces the usual patience with a silent client, ms. */
  readonly silentMsMax?: number;
}

/** Replies in their order may wait for an earlier one, for each key that may run. */
const placesPerKey = 8;
/** What a client may send behind a command that waits for a value. One that sends more is cut off. */
const aheadBytesMax = 1024 * 1024;
/** Unread messages that no client is cut off for, however many share the limit: another node brings as much at once. */
const toldBytesMin = 2 * 1024 * 1024;
/** A client that takes nothing for so long, stalls within a command, or keeps its half of a closed connection, is cut off, ms. */
const silentMsMax = 30_000;
/** When the node stops, a client that has its last reply is cut off after so long a silence, ms. */
const lingerMs = 100;
const anonymousPieceBytes = 2048;
/** What a browser sends: a page must not write through a port that trusts its network. */
const ofHttp: ReadonlySet<string> = new Set(['post', 'host:']);

/** A place in the order of replies. */
interface Place {
  reply: Buffer | undefined;
}

interface BlockingCommand {
  readonly command: Command;
  readonly words: readonly Buffer[];
  readonly ending: AbortController;
  /** Set by CLIENT UNBLOCK, which waits for the reply. */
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
  /** Bytes that the client may have sent while a command waits. */
  private readMax = 0;
  /** A command waits for a value, and all later ones for that. */
  private waiting: BlockingCommand | undefined;
  readonly transaction: Transaction;
  readonly login: Login;
  readonly listening: Listening;
  private readonly socket: Socket;
  private readonly context: CommandContext;
  private readonly limits: ConnectionLimits;
  private readonly reader: CommandReader;
  private readonly admission: Admission;
  /** Read, and not begun. While there are any nothing more is read. */
  private readonly queue: ReadCommand[] = [];
  private readonly places: Place[] = [];
  private running = 0;
  private hasEnded = false;
  private isSending = false;
  /** Set once the node stops. */
  private onStopped: (() => void) | undefined;
  /** Replies that wait for an earlier one. */
  private heldBytes = 0;
  private readonly order = new SlotOrder();
  /** The last commands of a slot that go to its leader together. */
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
      /** Called once, when the client has logged in. False: there are too many clients. */
      readonly takePlace?: () => boolean;
    },
  ) {
    this.id = id;
    this.socket = socket;
    // A spread with a field behind it would give each connection's context a shape of its own.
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
    // The client sends nothing more, and still reads its replies.
    socket.on('end', () => {
      this.hasEnded = true;
      this.part();
      this.send();
    });
  }

  get unblocked(): AbortSignal | undefined {
    return this.waiting?.ending.signal;
  }

  /** Ends commands that wait for a value: the client goes, or this node does. */
  part(): void {
    this.isGone = true;
    this.farewell = silence;
    this.waiting?.ending.abort();
  }

  /** The client has replies to take, a command to finish, or its half of the connection to close. */
  private get waitsForClient(): boolean {
    const { socket } = this;
    if (socket.writableLength > 0 || socket.writableEnded) return true;
    return this.reader.isUnfinished && this.queue.length === 0 && this.running === 0;
  }

  /** The timer runs only while it is needed, because each read and write restarts it. */
  private watchSilence(): void {
    if (this.waitsForClient && !this.socket.timeout)
      this.socket.setTimeout(this.limits.silentMsMax ?? silentMsMax);
  }

  get isWaiting(): boolean {
    return this.waiting !== undefined;
  }

  /** Ends a blocking command with a reply. Resolves to false if there was none, or if an element came first. */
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

  /** Sends bytes that are no reply, behind the replies that are due. A client that does not read them is cut off. */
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
   * Called when the node stops. No further command begins, so each command is either answered or not applied. Resolves
   * when the last reply is with the socket.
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

  /** Cuts the client off if it listens or waits, and has lost the right to what comes. */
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
    // Closing a socket on which bytes still arrive resets the connection, which drops replies on their way.
    if (this.onStopped !== undefined) return;
    if (this.socket.writableFinished) {
      // The client has its last reply, and may never stop.
      this.socket.destroy();
      return;
    }
    // One read can bring 30,000 commands. Those of an anonymous client are not parsed beyond its limit.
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

  /** Begins commands as far as there is room, and reads on when none waits. */
  private pump(): void {
    // The client has gone: what has not begun never will.
    if (this.socket.destroyed) this.queue.length = 0;
    while (!this.isFull()) {
      const read = this.queue.shift();
      if (read === undefined) break;
      if (this.isAnonymous) this.leaveWith(this.admission.checkCommand(read));
      if (!this.isLeaving) this.begin(read);
    }
    if (this.isAnonymous && this.queue.length === 0 && this.running === 0)
      this.leaveWith(this.admission.check(this.reader.unfinishedSize));
    // While it waits for a value, the end of the connection must be noticed: so all is read that comes.
    if (this.isWaiting && this.socket.bytesRead > this.readMax) this.socket.destroy();
    else if (this.queue.length > 0 && !this.isWaiting) this.socket.pause();
    else if (this.socket.isPaused()) this.socket.resume();
  }

  private get isAnonymous(): boolean {
    return !this.admission.isAdmitted && !this.isLeaving && !this.socket.destroyed;
  }

  /** Ends the connection with this error, if there is one. */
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
      // Its client could not tell the reply from a message.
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
    // What reads or deletes all keys waits for all earlier writes, and runs alone.
    const isScan = keys.length === 0 && !command.flags.includes('fast');
    // Behind a command that waits for a value nothing begins, either.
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
      // At once: what waits for this reply takes along what begins by then.
      if (this.queue.length > 0) this.pump();
      this.sendSoon();
    };
    if (earlier.length === 0 && !this.socket.destroyed)
      dispatchCommand(command, words, this.context, done);
    else void this.replyAfter(earlier, slots, command, words).then(done);
    // HELLO has set it by now for its own reply.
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

  /** Returns the reply of a command behind others. Those on one slot go to its leader together. Never rejects. */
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
    // What comes behind this command must not overtake it.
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

  /** Resolves when the client has taken most of its replies; false: it has gone. */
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

  /** Sends what is ready once all promises at hand have run: the replies to a pipeline take one write to the socket. */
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

  /** Sends all replies up to the first that is missing, in one piece. */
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
