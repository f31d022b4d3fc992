/** Keeps the replies and pushed messages of one connection in order, until they can be written. */

/** `reply` is undefined while the command is in flight. */
export interface PendingReply {
  reply: Buffer | undefined;
  /** Called once this entry and all earlier ones have been written. */
  readonly onWritten?: (() => void) | undefined;
}

export class ReplyQueue {
  /** The size of the finished replies. */
  bytes = 0;
  private readonly entries: PendingReply[] = [];

  get length(): number {
    return this.entries.length;
  }

  /** Adds an entry at the end, or in front of `next` if that is in the queue. */
  add(entry: PendingReply, next?: PendingReply): void {
    this.bytes += entry.reply?.length ?? 0;
    const index = next === undefined ? -1 : this.entries.indexOf(next);
    if (index < 0) this.entries.push(entry);
    else this.entries.splice(index, 0, entry);
  }

  finish(entry: PendingReply, reply: Buffer): void {
    entry.reply = reply;
    this.bytes += reply.length;
  }

  /** Removes all finished replies at the head of the queue, and passes them on in one call. */
  flush(socket: { readonly destroyed: boolean; write(bytes: Buffer): unknown }): void {
    const ready: Buffer[] = [];
    for (const { reply } of this.entries) {
      if (reply === undefined) break;
      ready.push(reply);
      this.bytes -= reply.length;
    }
    const written = this.entries.splice(0, ready.length);
    const [first] = ready;
    if (first === undefined || socket.destroyed) return;
    socket.write(ready.length === 1 ? first : Buffer.concat(ready));
    for (const { onWritten } of written) onWritten?.();
  }
}
