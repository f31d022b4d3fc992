/**
 * Relays pub/sub messages to the other nodes, in order and at most once. A node that is unreachable
 * misses the messages.
 */
import { MiB } from '../../bytes.js';
import type { Clock } from '../../observe/clock.js';
import type { RpcForwarder } from '../../router/forwarder.js';
import { rpc } from '../../wire/rpc.js';
import type { Message } from './broker.js';

/**
 * Limits the messages queued for one slow or unreachable node. Further messages for that node are
 * dropped.
 */
const queuedBytesMax = 16 * MiB;
/**
 * The estimated memory overhead of one message, which ensures that empty messages also count
 * towards the limits.
 */
const messageOverheadBytes = 200;
/** The approximate size limit of the messages in one RPC. */
const rpcBytesMax = MiB;
const rpcTimeoutMs = 5000;

export interface PubSubRelayOptions {
  /** Sends RPCs to other nodes. */
  readonly calls: RpcForwarder;
  readonly clock: Clock;
  /** Returns the gRPC client addresses of the other nodes. */
  readonly addresses: () => readonly string[];
}

interface PeerQueue {
  messages: Message[];
  /** The estimated total size of the queued messages. */
  bytes: number;
  /** True while an RPC to the peer is scheduled or in flight. */
  isBusy: boolean;
}

const estimateMessageBytes = ({ channel, payload }: Message): number =>
  messageOverheadBytes + channel.length + payload.length;

export class PubSubRelay {
  private readonly options: PubSubRelayOptions;
  private readonly queuesByAddress = new Map<string, PeerQueue>();

  constructor(options: PubSubRelayOptions) {
    this.options = options;
  }

  send(message: Message): void {
    for (const address of this.options.addresses()) {
      const queue = this.queuesByAddress.get(address) ?? { messages: [], bytes: 0, isBusy: false };
      this.queuesByAddress.set(address, queue);
      if (queue.bytes + estimateMessageBytes(message) > queuedBytesMax) continue;
      queue.messages.push(message);
      queue.bytes += estimateMessageBytes(message);
      if (queue.isBusy) continue;
      queue.isBusy = true;
      // The messages of one event-loop tick share one RPC.
      this.options.clock.atEndOfTick(() => {
        this.sendNextBatch(address, queue);
      });
    }
  }

  private sendNextBatch(address: string, queue: PeerQueue): void {
    const { calls, clock } = this.options;
    let [count, bytes] = [0, 0];
    for (const message of queue.messages) {
      if (count > 0 && bytes + estimateMessageBytes(message) > rpcBytesMax) break;
      bytes += estimateMessageBytes(message);
      count++;
    }
    const sent = queue.messages.splice(0, count);
    queue.bytes -= bytes;
    if (sent.length === 0) {
      this.queuesByAddress.delete(address);
      return;
    }
    const commands = sent.map(({ channel, payload, isSharded }) => ({
      words: [Buffer.from(isSharded ? 'SPUBLISH' : 'PUBLISH'), channel, payload],
    }));
    const call = {
      deadlineMs: clock.monotonicMs() + rpcTimeoutMs,
      forwarded: false,
      ended: false,
      mayHaveApplied: false,
    };
    const request = rpc.command.request.encode({ header: {}, commands, protocol: 2, expected: [] });
    // The RPC's result is ignored, because a retry could deliver a message twice.
    calls.forward({ address, path: rpc.command.path, request, call }, () => {
      this.sendNextBatch(address, queue);
    });
  }
}
