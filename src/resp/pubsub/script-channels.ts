/**
 * Connects the receipt of a job with pub/sub. Only a script's run reveals its channels, so the receipt
 * lists them. For example, if the leader is lost after it has committed a script that publishes on `news`,
 * the next leader finds `news` in the receipt, and disconnects its subscribers.
 */
import type { Channel, PubSubBroker } from './broker.js';
import type { Outbox } from './outbox.js';

export class ScriptChannels {
  private readonly broker: PubSubBroker;
  private readonly findOutbox: () => Outbox | undefined;
  private hasReportedLoss = false;

  /** `findOutbox` returns the outbox of the job's latest run, or undefined if no script has run. */
  constructor(broker: PubSubBroker, findOutbox: () => Outbox | undefined) {
    this.broker = broker;
    this.findOutbox = findOutbox;
  }

  list(): readonly Channel[] {
    return this.findOutbox()?.listChannels() ?? [];
  }

  /** Disconnects the subscribers of the channels that a receipt lists. */
  reportLoss(channels: readonly Channel[]): void {
    this.hasReportedLoss = true;
    for (const channel of channels) this.broker.publishLoss(channel);
  }

  /** The job's reply waits until the other nodes know of a loss, because this node could be lost too. */
  waitForRelay(): Promise<void> | undefined {
    return this.hasReportedLoss ? this.broker.relay.waitUntilDelivered() : undefined;
  }
}
