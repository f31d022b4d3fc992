/** Brings messages to the other nodes: to each in their order, and never twice. A node that cannot be reached misses them. */
import { MiB } from '../../bytes.js';
import type { Clock } from '../../observe/clock.js';
import type { RpcForwarder } from '../../router/forwarder.js';
import { rpc } from '../../wire/rpc.js';
import type { Message } from './broker.js';

/** Messages that wait for one node: it is slow, or away. */
const waitingBytesMax = 16 * MiB;
/** What a message takes in memory beside its bytes, of which it may have none. */
const messageBytes = 200;
/** Messages of one call, about. */
const callBytesMax = MiB;
const callMsMax = 5000;

export interface RelayOptions {
  readonly calls: RpcForwarder;
  readonly clock: Clock;
  /** Client addresses of the other nodes. */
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
      // Those of one turn go together.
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
    // Whether they have arrived or not: a message is never sent again.
    calls.forward({ address, path: rpc.command.path, request, call }, () => {
      this.sendNext(address, line);
    });
  }
}
