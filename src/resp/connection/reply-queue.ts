/** Keeps the replies and pushed messages of one connection in order, until they can be written. */
import type { Socket } from 'node:net';
import { KiB, noBytes } from '../../runtime/bytes.js';
import { unreservedBytesMax } from '../../router/memory/reply-memory.js';
import type { BufferBudget } from './buffers/buffer-budget.js';

/** A reply of this size is written without being copied, so all subscribers share a large message. */
const largeReplyBytes = 16 * KiB;
/** The memory that a write takes while it waits in the socket's stream, beside its bytes. */
const writeOverheadBytes = 256;

/** `reply` is undefined while the command is in flight. */
export interface PendingReply {
  reply: Buffer | undefined;
  /** True while a finished reply must not be written yet. */
  isHeld?: boolean;
  /**
   * True if the next command was dropped without a reply. No later reply is written, because the client
   * would mistake it for the missing one.
   */
  isFinal?: boolean;
  /** Called once this entry and all earlier ones have been written. */
  readonly onWritten?: (() => void) | undefined;
}

export class ReplyQueue {
  /** The size of the finished replies. */
  private bytes = 0;
  private readonly entries: PendingReply[] = [];
  private readonly socket: Socket;
  private readonly budget: BufferBudget;
  /** The large pub/sub messages that have not been sent yet, oldest first. */
  private readonly sharedMessages: Buffer[] = [];
  private sharedBytes = 0;
  private waitingWrites = 0;
  private hasWrittenFinal = false;

  constructor(socket: Socket, budget: BufferBudget) {
    this.socket = socket;
    this.budget = budget;
  }

  get unreadBytes(): number {
    return this.bytes + this.socket.writableLength;
  }

  /** Returns the memory that this connection does not share with other subscribers. */
  get exclusiveBytes(): number {
    return (
      Math.max(0, this.unreadBytes - this.sharedBytes) + this.waitingWrites * writeOverheadBytes
    );
  }

  get length(): number {
    return this.entries.length;
  }

  isLast(entry: PendingReply): boolean {
    return this.entries[this.entries.length - 1] === entry;
  }

  /** Adds an entry at the end, or in front of `next` if that is in the queue. */
  add(entry: PendingReply, next?: PendingReply): void {
    this.bytes += entry.reply?.length ?? 0;
    const index = next === undefined ? -1 : this.entries.indexOf(next);
    if (index < 0) this.entries.push(entry);
    else this.entries.splice(index, 0, entry);
  }

  /** Adds a pub/sub message, whose buffer other connections may hold too. */
  addMessage(message: Buffer): void {
    this.add({ reply: message });
    if (message.length < largeReplyBytes) return;
    this.sharedMessages.push(message);
    this.sharedBytes += message.length;
    this.budget.countReference(message, 1);
  }

  finish(entry: PendingReply, reply: Buffer): void {
    entry.reply = reply;
    this.bytes += reply.length;
  }

  /** Writes all finished replies at the head of the queue. Consecutive small ones share a write. */
  flush(): void {
    let count = 0;
    let small: Buffer[] = [];
    for (const { reply, isHeld, isFinal } of this.entries) {
      if (reply === undefined || isHeld === true) break;
      count++;
      this.bytes -= reply.length;
      if (this.socket.destroyed || this.hasWrittenFinal) continue;
      this.hasWrittenFinal = isFinal === true;
      if (reply.length < largeReplyBytes) small.push(reply);
      else {
        this.writeTogether(small);
        small = [];
        this.writeLarge(reply);
      }
    }
    const written = this.entries.splice(0, count);
    if (this.socket.destroyed) return;
    this.writeTogether(small);
    for (const { onWritten } of written) onWritten?.();
  }

  /** Frees the finished replies of a closed connection, even those behind a command in flight. */
  discard(): void {
    for (const entry of this.entries) entry.reply &&= noBytes;
    this.bytes = 0;
    this.releaseMessages(Infinity);
  }

  /**
   * A reply counts in `ReplyMemory` only once it is written. Until then it may be queued behind a command
   * that waits for that memory, which would be a deadlock.
   */
  private writeLarge(reply: Buffer): void {
    const isCounted = reply.length > unreservedBytesMax && !this.sharedMessages.includes(reply);
    const memory = isCounted ? this.budget.options.replyMemory : undefined;
    memory?.countUnsent(reply.length);
    this.socket.write(reply, () => {
      memory?.countUnsent(-reply.length);
      if (this.sharedMessages[0] === reply) this.releaseMessages(1);
    });
  }

  private writeTogether(replies: readonly Buffer[]): void {
    const [first] = replies;
    if (first === undefined) return;
    const bytes = replies.length === 1 ? first : Buffer.concat(replies);
    if (this.socket.writableLength === 0) this.socket.write(bytes);
    else {
      this.waitingWrites++;
      // A small buffer that waits would retain its whole slab of Node's buffer pool.
      const owned = bytes.length < Buffer.poolSize ? new Uint8Array(bytes) : bytes;
      this.socket.write(owned, () => this.waitingWrites--);
    }
  }

  private releaseMessages(count: number): void {
    for (const message of this.sharedMessages.splice(0, count)) {
      this.sharedBytes -= message.length;
      this.budget.countReference(message, -1);
    }
  }
}
