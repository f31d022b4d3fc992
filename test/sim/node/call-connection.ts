/**
 * The call channel of one simulated peer connection, with the real records and frames. As with TCP,
 * frames arrive in order, wait while their link is cut, and may still arrive after the sender has
 * seen the connection break.
 */
import type { NodeId } from '../../../raft/index.js';
import {
  CallChannel,
  type CallHandlers,
  type ChannelHandler,
} from '../../../src/transport/call-channel.js';
import type { Links } from './links.js';
import type { Life } from './process-lifetime.js';

export interface ConnectionEnd {
  readonly node: NodeId;
  readonly life: Life;
  readonly handlers: CallHandlers;
}

/** One direction of the connection, and the channel that sends on it. */
class Direction {
  channel: CallChannel | undefined;
  private readonly inFlight: (() => void)[] = [];
  private readonly links: Links;
  readonly from: ConnectionEnd;
  private readonly to: ConnectionEnd;

  constructor(links: Links, from: ConnectionEnd, to: ConnectionEnd) {
    this.links = links;
    this.from = from;
    this.to = to;
  }

  /** Runs `arrive` in the receiving process, after everything that was sent earlier. */
  send(arrive: () => void): void {
    this.inFlight.push(arrive);
    // Whichever delivery comes first takes the oldest frame, which keeps the order.
    this.links.carrySurely(this.from.node, this.to.node, () => {
      this.to.life.enter(() => this.inFlight.shift()?.());
    });
  }
}

export class CallConnection {
  isBroken = false;
  private readonly links: Links;
  private readonly requests: Direction;
  private readonly replies: Direction;
  private readonly onFrame: () => void;
  private readonly stopWatchingCaller: () => void;

  constructor(links: Links, caller: ConnectionEnd, server: ConnectionEnd, onFrame: () => void) {
    this.links = links;
    this.onFrame = onFrame;
    this.requests = new Direction(links, caller, server);
    this.replies = new Direction(links, server, caller);
    this.requests.send(() => {
      this.open(this.replies, this.requests, (channel) => server.handlers.onIncoming(channel));
    });
    caller.life.enter(() => {
      if (this.isBroken) return;
      this.open(this.requests, this.replies, (channel) =>
        caller.handlers.onOutgoing(server.node, channel),
      );
    });
    this.stopWatchingCaller = caller.life.onEnd(() => {
      this.break();
    });
  }

  /** Closes the caller's end now, and the server's end when the frames in flight have arrived. */
  break(): void {
    if (this.isBroken) return;
    this.isBroken = true;
    this.stopWatchingCaller();
    this.requests.from.life.enter(() => this.requests.channel?.close());
    this.requests.send(() => this.replies.channel?.close());
  }

  private open(
    own: Direction,
    other: Direction,
    createHandler: (channel: CallChannel) => ChannelHandler,
  ): void {
    const { life } = own.from;
    const write = (frame: Buffer, onSent: () => void): void => {
      this.onFrame();
      life.atEndOfTick(onSent);
      own.send(() => {
        other.channel?.onFrame(this.links.wire.receiveFrame(frame));
      });
      if (this.links.resetsConnection()) this.break();
    };
    const scheduleFlush = (): void => {
      life.atEndOfTick(() => own.channel?.flush());
    };
    own.channel = new CallChannel({ write, scheduleFlush }, createHandler);
  }
}
