/** The pub/sub subscriptions of one client. */
import { toMapKey } from '../../runtime/bytes.js';
import { bulk, integer, nil, type Reply } from '../protocol/reply.js';
import type { Subscriber, PubSubBroker } from './broker.js';
import { subscriptionKinds, type SubscriptionKind } from './subscription-kinds.js';

const commandPrefixes: Readonly<Record<SubscriptionKind, string>> = {
  channel: '',
  pattern: 'p',
  shard: 's',
};

export class Subscriptions {
  private readonly broker: PubSubBroker;
  private readonly subscriber: Subscriber;
  private readonly topicNamesByKind: Readonly<Record<SubscriptionKind, Map<string, Buffer>>> = {
    channel: new Map(),
    pattern: new Map(),
    shard: new Map(),
  };

  constructor(broker: PubSubBroker, subscriber: Subscriber) {
    this.broker = broker;
    this.subscriber = subscriber;
  }

  get isActive(): boolean {
    return subscriptionKinds.some((kind) => this.topicNamesByKind[kind].size > 0);
  }

  count(kind: SubscriptionKind): number {
    return this.topicNamesByKind[kind].size;
  }

  /**
   * Returns the commands that would recreate the current subscriptions, so that their permissions
   * can be checked again.
   */
  toCommands(): readonly (readonly Buffer[])[] {
    return subscriptionKinds
      .filter((kind) => this.topicNamesByKind[kind].size > 0)
      .map((kind) => [
        Buffer.from(`${commandPrefixes[kind]}subscribe`),
        ...this.topicNamesByKind[kind].values(),
      ]);
  }

  subscribe(kind: SubscriptionKind, name: Buffer): Reply {
    this.broker.subscribe(kind, name, this.subscriber);
    this.topicNamesByKind[kind].set(toMapKey(name), name);
    return this.buildConfirmation('subscribe', kind, name);
  }

  /**
   * Unsubscribes from the given names, or from all names of this kind if none are given. Returns
   * the confirmations.
   */
  unsubscribe(kind: SubscriptionKind, names: readonly Buffer[]): readonly Reply[] {
    const removed = names.length > 0 ? names : [...this.topicNamesByKind[kind].values()];
    if (removed.length === 0) return [this.buildConfirmation('unsubscribe', kind, undefined)];
    return removed.map((name) => {
      this.broker.unsubscribe(kind, name, this.subscriber);
      this.topicNamesByKind[kind].delete(toMapKey(name));
      return this.buildConfirmation('unsubscribe', kind, name);
    });
  }

  unsubscribeAll(): void {
    for (const kind of subscriptionKinds) this.unsubscribe(kind, []);
  }

  private buildConfirmation(
    action: string,
    kind: SubscriptionKind,
    name: Buffer | undefined,
  ): Reply {
    const { channel, pattern, shard } = this.topicNamesByKind;
    const count = kind === 'shard' ? shard.size : channel.size + pattern.size;
    const items = [
      bulk(`${commandPrefixes[kind]}${action}`),
      name ? bulk(name) : nil,
      integer(count),
    ];
    return { kind: 'push', items };
  }
}
