/**
 * Holds the messages that one run of a job publishes, until the job has committed (rule D112). For
 * example, a script that runs twice because of a conflict sends only the messages of its second run.
 */
import { MiB } from '../../bytes.js';
import { overLimitError } from '../../router/convert.js';
import type { Message, PubSubBroker } from './broker.js';

/** Limits the channels and payloads of one job together. */
const outboxBytesMax = 4 * MiB;

export class Outbox {
  private readonly broker: PubSubBroker;
  private readonly messages: Message[] = [];
  bytes = 0;

  constructor(broker: PubSubBroker) {
    this.broker = broker;
  }

  /** Adds a message, and returns its number of receivers on this node. Throws KvError if full. */
  add(message: Message): number {
    this.bytes += message.channel.length + message.payload.length;
    if (this.bytes > outboxBytesMax)
      throw overLimitError('size of the published messages in bytes', this.bytes, outboxBytesMax);
    this.messages.push(message);
    return this.broker.countReceivers(message);
  }

  send(): void {
    for (const message of this.messages.splice(0)) this.broker.publish(message);
  }
}
