/**
 * Relays pub/sub messages to the other nodes, in order and at most once. A node that is unreachable
 * misses the messages.
 */
import { MiB } from '../../bytes.js';
import type { Clock } from '../../observe/clock.js';
import type { NodeCalls } from '../../router/forwarder.js';
import { rpc } from '../../wire/rpc.js';
import type { Message } from './broker.js';

/**
 * Limits the messages queued for one slow or unreachable node. Further messages for that node are
 * dropped.
 */
const waitingBytesMax = 16 * MiB;
/**
 * The estimated memory overhead of one message, which ensures that empty messages also count
 * towards the limits.
 */
const messageBytes = 200;
/** The approximate size limit of the messages in one RPC. */
const callBytesMax = MiB;
const callMsMax = 5000;

export interface RelayOptions {
  readonly calls: NodeCalls;
  readonly clock: Clock;
  /** Returns the gRPC client addresses of the other nodes. */
  readonly addresses: () => readonly string[];
}

interface Line {
  waiting: Message[];
  bytes: number;
  isBusy: boolean;
}

const sizeOf = ({ channel, payload }: Message): number =>
  messageBytes + channel.length + payload.length;

export class Relay {
  private readonly options: RelayOptions;
  private readonly lines = new Map<string, Line>();

  constructor(options: RelayOptions) {
    this.options = options;
  }

  send(message: Message): void {
    for (const address of this.options.addresses()) {
      const line = this.lines.get(address) ?? { waiting: [], bytes: 0, isBusy: false };
      this.lines.set(address, line);
      if (line.bytes + sizeOf(message) > waitingBytesMax) continue;
      line.waiting.push(message);
      line.bytes += sizeOf(message);
      if (line.isBusy) continue;
      line.isBusy = true;
      // The messages of one event-loop tick share one RPC.
      this.options.clock.atEndOfTick(() => {
        this.sendNext(address, line);
      });
    }
  }

  private sendNext(address: string, line: Line): void {
    const { calls, clock } = this.options;
    let [count, bytes] = [0, 0];
    for (const message of line.waiting) {
      if (count > 0 && bytes + sizeOf(message) > callBytesMax) break;
      bytes += sizeOf(message);
      count++;
    }
    const sent = line.waiting.splice(0, count);
    line.bytes -= bytes;
    if (sent.length === 0) {
      this.lines.delete(address);
      return;
    }
    const commands = sent.map(({ channel, payload, isSharded }) => ({
      words: [Buffer.from(isSharded ? 'SPUBLISH' : 'PUBLISH'), channel, payload],
    }));
    const call = {
      deadlineMs: clock.monotonicMs() + callMsMax,
      forwarded: false,
      ended: false,
      mayHaveApplied: false,
    };
    const request = rpc.command.request.encode({ header: {}, commands, protocol: 2, expected: [] });
    // The RPC's result is ignored, because a retry could deliver a message twice.
    calls.forward({ address, path: rpc.command.path, request, call }, () => {
      this.sendNext(address, line);
    });
  }
}
