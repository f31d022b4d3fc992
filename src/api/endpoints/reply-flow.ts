/**
 * Flow control for the replies of one connection. A client takes replies as fast as it can; calls that begin
 * meanwhile would fill this node's memory. So a call waits until the replies before it have left.
 */
import type { DeadlineWaiter } from '../../router/deadlines.js';
import type { RpcEnvironment } from '../../router/unary.js';

/** Calls whose replies may be large that run at once while replies are small; fewer when they are large. */
const runningMax = 256;
/** The same for a new connection, whose replies are not known yet. */
const runningAtFirst = 32;
/** Calls with small replies run until this many times the limit waits. */
const smallRoom = 4;
/** Weight of the latest reply in the average. */
const latestShare = 1 / 8;

export interface ReplyRoomLimits {
  /** While as many bytes of replies wait to be read, no further call that reads values begins. */
  readonly unreadBytesMax: number;
}

/** Counts the replies that wait to be read, and foresees those of calls under way. */
export class ReplyRoom {
  unreadBytes = 0;
  private running = 0;
  private replyBytes: number;
  private readonly bytesMax: number;

  constructor({ unreadBytesMax }: ReplyRoomLimits) {
    this.bytesMax = unreadBytesMax;
    this.replyBytes = unreadBytesMax / runningAtFirst;
  }

  get isFull(): boolean {
    return this.unreadBytes >= this.bytesMax;
  }

  /** `mayBeLarge`: the reply brings values. Others go on for longer: they add next to nothing. */
  has(mayBeLarge: boolean): boolean {
    if (!mayBeLarge) return this.unreadBytes < smallRoom * this.bytesMax;
    const replyBytes = Math.max(this.replyBytes, this.bytesMax / runningMax);
    return this.unreadBytes + this.running * replyBytes < this.bytesMax;
  }

  begin(mayBeLarge: boolean): void {
    if (mayBeLarge) this.running += 1;
  }

  /** `bytes`: of the reply, which now waits to be read; undefined: there is none. */
  end(mayBeLarge: boolean, bytes: number | undefined): void {
    if (mayBeLarge) this.running -= 1;
    if (bytes === undefined) return;
    this.unreadBytes += bytes;
    if (mayBeLarge) this.replyBytes += (bytes - this.replyBytes) * latestShare;
  }

  /** The client has taken so much, or never will. */
  taken(bytes: number): void {
    this.unreadBytes -= bytes;
  }
}

/** A call that begins when there is room for its reply. */
export interface FlowingCall {
  readonly mayBeLarge: boolean;
  run(): void;
}

/** The connection's other end. */
export interface Reader {
  /** Bytes that it has taken since the connection began. */
  readonly takenBytes: () => number;
  /** Ends the connection and says why. */
  readonly cut: (reason: string) => void;
}

export class ReplyFlow {
  readonly terms: RpcEnvironment;
  /** Another node passes its clients' calls on here. It is never cut: one slow client must not harm the others. */
  isFromNode = false;
  private readonly reader: Reader;
  private readonly room: ReplyRoom;
  /** In order of arrival. Calls with small replies do not wait for those with large ones. */
  private readonly waiting = { large: new Set<FlowingCall>(), small: new Set<FlowingCall>() };
  private isDue = false;
  private patience: DeadlineWaiter | undefined;

  constructor(terms: RpcEnvironment, reader: Reader) {
    this.terms = terms;
    this.reader = reader;
    this.room = new ReplyRoom(terms.limits);
  }

  /** Runs the call, now or as soon as there is room for its reply. */
  begin(call: FlowingCall): void {
    const line = this.lineOf(call);
    if (line.size > 0 || !this.room.has(call.mayBeLarge)) line.add(call);
    else this.run(call);
  }

  /** The call is over, also one that never ran. `bytes`: of its reply, if it has one. */
  end(call: FlowingCall, bytes?: number): void {
    const line = this.lineOf(call);
    if (line.size > 0 && line.delete(call)) return;
    this.room.end(call.mayBeLarge, bytes);
    if (this.room.isFull) this.watch();
    this.runSoon();
  }

  /** So many bytes of replies have left, or are not wanted any more. */
  taken(bytes: number): void {
    this.room.taken(bytes);
    if (this.patience !== undefined && !this.room.isFull) {
      this.terms.deadlines.remove(this.patience);
      this.patience = undefined;
    }
    this.runSoon();
  }

  private lineOf({ mayBeLarge }: FlowingCall): Set<FlowingCall> {
    return mayBeLarge ? this.waiting.large : this.waiting.small;
  }

  private run(call: FlowingCall): void {
    this.room.begin(call.mayBeLarge);
    call.run();
  }

  /** At the end of the turn: of a connection that breaks all calls end in one turn, and none is to begin. */
  private runSoon(): void {
    const { large, small } = this.waiting;
    if (this.isDue || large.size + small.size === 0) return;
    this.isDue = true;
    this.terms.clock.atEndOfTick(() => {
      this.isDue = false;
      for (const line of [small, large])
        for (const call of line) {
          if (!this.room.has(call.mayBeLarge)) break;
          line.delete(call);
          this.run(call);
        }
    });
  }

  /** Cuts a client that takes nothing for too long while it has much to read. */
  private watch(): void {
    const { clock, deadlines, limits } = this.terms;
    if (this.patience !== undefined || this.isFromNode) return;
    const before = this.reader.takenBytes();
    this.patience = {
      deadlineMs: clock.monotonicMs() + limits.unreadMsMax,
      expire: () => {
        this.patience = undefined;
        if (this.isFromNode) return;
        if (this.reader.takenBytes() > before) this.watch();
        else this.reader.cut(unreadReason(this.room.unreadBytes, limits.unreadMsMax));
      },
    };
    deadlines.add(this.patience);
  }
}

function unreadReason(bytes: number, ms: number): string {
  return (
    `the client has ${bytes} bytes of replies to read and took none for ${ms} ms: ` +
    'read replies as they arrive, or request less at once'
  );
}
