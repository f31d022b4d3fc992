/**
 * Delivers the numbered batches that other nodes relay. For example, if messages 0 to 4
 * have been delivered, a batch that starts at 3 loses its first two, and one that starts at 7
 * disconnects the subscribers, so that they know of the gap.
 */
import type { RelayPosition } from '../../../proto/messages.js';
import type { Message, PubSubBroker } from './broker.js';
import type { RelayWatchdog } from './relay-watchdog.js';

/** Each restart of a node begins a stream. Beyond this many, the least recently used is forgotten. */
const streamsMax = 10_000;

export class RelayReceiver {
  private readonly broker: PubSubBroker;
  private readonly watchdog: RelayWatchdog | undefined;
  private readonly nextSequenceByStream = new Map<string, number>();

  constructor(broker: PubSubBroker, watchdog?: RelayWatchdog) {
    this.watchdog = watchdog;
    this.broker = broker;
  }

  receive(
    { stream = '', sequence = 0, lostAgoMs = 0, lostIndexes = [], isOpen = false }: RelayPosition,
    messages: readonly Message[],
  ): void {
    const { broker, nextSequenceByStream: streams } = this;
    const expected = streams.get(stream) ?? 0;
    // A delayed copy of an earlier batch says nothing about the stream's present state.
    if (sequence + messages.length >= expected) this.watchdog?.onBatch(stream, isOpen);
    streams.delete(stream);
    streams.set(stream, Math.max(expected, sequence + messages.length));
    const [oldest = ''] = streams.keys();
    if (streams.size > streamsMax) streams.delete(oldest);
    // A gap without a loss consists of messages that this node received before it restarted.
    if (sequence > expected && lostAgoMs > 0) broker.reportLoss(lostAgoMs);
    const lost = new Set(lostIndexes);
    for (const [index, message] of messages.entries())
      if (sequence + index >= expected)
        broker.deliver(lost.has(index) ? { ...message, isLost: true } : message);
  }
}
