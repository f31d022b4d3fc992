/**
 * The pub/sub broker of one node. A published message is delivered at most once to each current
 * subscriber, and is never stored. Subscribers on this node receive the message immediately, and
 * those on other nodes when the relay has forwarded it.
 */
import { noBytes, toMapKey } from '../../runtime/bytes.js';
import { Glob } from '../protocol/glob.js';
import { bulk, encodeReply, type Reply, type RespVersion } from '../protocol/reply.js';
import { isSentinelTopic } from './sentinel-topics.js';
import {
  allNotifications,
  mayMatchNotifications,
  parseNotification,
  toDatabaseZero,
} from './notification-channels.js';
import { RemoteSubscriptions } from './remote-subscriptions.js';
import { SenderFates } from './sender-fates.js';
import { subscriptionKinds, type SubscriptionKind } from './subscription-kinds.js';

export interface Message {
  readonly channel: Buffer;
  readonly payload: Buffer;
  /** True if the message was sent with SPUBLISH. */
  readonly isSharded: boolean;
  /** True for a placeholder of a message that may have been lost. Its delivery disconnects the channel's subscribers. */
  readonly isLost?: boolean;
}

export type Channel = Pick<Message, 'channel' | 'isSharded'>;

/** The messages that a loss concerns: those of any channel, or only keyspace notifications. */
export type LossScope = 'messages' | 'notifications';

export interface Subscriber {
  readonly version: RespVersion;
  /** The database that the subscriber calls database 0 (`--redis-plain-database`). */
  readonly defaultDatabase: number;
  readonly login: {
    mayRead(storedKey: Uint8Array): boolean;
    readonly arePermissionsUnknown?: boolean;
  };
  /** Sends an encoded pub/sub message to the client. */
  pushMessage(bytes: Buffer): void;
  /** Called when messages were lost, of which the latest was published this long ago. */
  onMessagesLost?(agoMs: number): void;
  /** Called when a message may be missed, because matching its channel exceeded `matchStepsMax`. */
  onPatternTooCostly?(): void;
}

/** What commands and peers ask of the relay. A wait returns undefined if there is nothing to wait for. */
export interface RelayWaits {
  /** Resolves when the relay has room for another message. */
  waitForRoom(): Promise<void> | undefined;
  /** Resolves when the subscribers on the other nodes have every message that was published here so far. */
  waitUntilDelivered(): Promise<void> | undefined;
  /**
   * Resolves when neither a crash nor the removal of this node would lose a message without notice. For a job,
   * that lasts until `endJob` or its deadline, and otherwise for a few seconds. Rejects with KvError.
   */
  prepare(job?: symbol): Promise<void> | undefined;
  endJob(job: symbol): void;
  /** Returns true if this node is a member, and a quorum of at least one Raft group has answered it. */
  reachesQuorum(hasAnswered: (node: number) => boolean): boolean;
  /** Resolves when the node has been told of the messages that were skipped or dropped, or cannot be reached. */
  reportGap(node: number): Promise<void> | undefined;
  /** Opens the streams that are needed without a message. Called every second, and after a topology change. */
  updateStreams(): void;
}

/** The relay of a broker without other nodes. */
export const noRelay: RelayWaits = {
  waitForRoom: () => undefined,
  waitUntilDelivered: () => undefined,
  prepare: () => undefined,
  endJob: () => undefined,
  reachesQuorum: () => true,
  reportGap: () => undefined,
  updateStreams: () => undefined,
};

/** A channel or pattern that has subscribers on this node. */
interface Topic {
  readonly name: Buffer;
  /** The compiled pattern, or undefined if the topic is a channel. */
  readonly glob: Glob | undefined;
  /** True if the topic receives only this node's Sentinel events, and no published messages. */
  readonly isSentinel: boolean;
  readonly subscribers: Set<Subscriber>;
}

/** Decides whether a subscriber of a topic receives a message. */
type DeliveryFilter = (subscriber: Subscriber, topic: Topic) => boolean;

const disconnectInstead: DeliveryFilter = (subscriber) => {
  subscriber.onMessagesLost?.(0);
  return false;
};

/**
 * Limits the pattern matching of one message to about 10 ms, since a delivery cannot yield. A step
 * compares one byte of a channel with 32 of a pattern. Only channels of over 256 bytes count.
 */
const matchStepsMax = 2_000_000;

export class PubSubBroker {
  private readonly topics: Readonly<Record<SubscriptionKind, Map<string, Topic>>> = {
    channel: new Map(),
    pattern: new Map(),
    shard: new Map(),
  };
  private readonly relayToOtherNodes: (message: Message) => void;
  readonly relay: RelayWaits;
  /** The subscriber counts of the other nodes, which the plain port adds to those of this one. */
  readonly remote: RemoteSubscriptions;
  readonly senders = new SenderFates();
  /** Called after a topic has gained or lost a subscriber on this node. */
  onCountChanged: ((kind: SubscriptionKind, name: Buffer) => void) | undefined;
  /** SUBSCRIBE calls this first, and takes effect only once the returned promise has resolved. */
  prepareSubscription: () => Promise<unknown> | undefined = () => undefined;

  /** The steps of pattern matching since `shouldYield` last returned true. */
  private stepsSinceYield = 0;

  constructor(
    relayToOtherNodes: (message: Message) => void,
    relay = noRelay,
    remote = new RemoteSubscriptions({ bytesMax: 0, onFull: () => undefined }),
  ) {
    this.remote = remote;
    this.relay = relay;
    this.relayToOtherNodes = relayToOtherNodes;
  }

  subscribe(kind: SubscriptionKind, name: Buffer, subscriber: Subscriber): void {
    const topics = this.topics[kind];
    const key = toMapKey(name);
    let topic = topics.get(key);
    if (topic === undefined) {
      const glob = kind === 'pattern' ? new Glob(name) : undefined;
      topic = { name, glob, isSentinel: isSentinelTopic(kind, name), subscribers: new Set() };
      topics.set(key, topic);
    }
    topic.subscribers.add(subscriber);
    this.onCountChanged?.(kind, topic.name);
  }

  unsubscribe(kind: SubscriptionKind, name: Buffer, subscriber: Subscriber): void {
    const topic = this.topics[kind].get(toMapKey(name));
    if (topic?.subscribers.delete(subscriber) !== true) return;
    if (topic.subscribers.size === 0) this.topics[kind].delete(toMapKey(name));
    this.onCountChanged?.(kind, topic.name);
  }

  /**
   * Publishes a message on all nodes. Returns the number of deliveries to subscribers on this node.
   */
  publish(message: Message): number {
    this.relayToOtherNodes(message);
    return this.deliver(message);
  }

  /** Disconnects the subscribers of a channel on all nodes, because they may have missed a message. */
  publishLoss({ channel, isSharded }: Channel): void {
    this.publish({ channel, payload: noBytes, isSharded, isLost: true });
  }

  /** Returns true once per `matchStepsMax` steps of pattern matching. The publisher must then yield. */
  shouldYield(): boolean {
    if (this.stepsSinceYield < matchStepsMax) return false;
    this.stepsSinceYield = 0;
    return true;
  }

  /** Delivers a message to the subscribers on this node only. Returns the number of deliveries. */
  deliver(message: Message): number {
    if (message.isLost === true) {
      if (message.channel.equals(allNotifications.channel)) this.reportLoss(0, 'notifications');
      return this.deliverIf(message, disconnectInstead);
    }
    const notification = parseNotification(message.channel, message.payload);
    if (notification === undefined) return this.deliverIf(message);
    // A keyspace notification names a key, which only its readers may learn.
    const mayRead: DeliveryFilter = (subscriber) => {
      const { login } = subscriber;
      if (login.mayRead(notification.key)) return true;
      // The subscriber may well be entitled to this notification, so it must learn of the gap.
      if (login.arePermissionsUnknown === true) subscriber.onMessagesLost?.(0);
      return false;
    };
    const { database } = notification;
    if (database === undefined) return this.deliverIf(message, mayRead);
    if (database === 0)
      return this.deliverIf(
        message,
        (each, topic) => each.defaultDatabase === 0 && mayRead(each, topic),
      );
    // Some subscribers know this database as database 0. A pattern for both names gets only that one.
    const alias = { ...message, channel: toDatabaseZero(message.channel) };
    const usesAlias = (each: Subscriber): boolean => each.defaultDatabase === database;
    return (
      this.deliverIf(alias, (each, topic) => usesAlias(each) && mayRead(each, topic)) +
      this.deliverIf(
        message,
        (each, topic) =>
          !(usesAlias(each) && topic.glob?.matches(alias.channel) === true) && mayRead(each, topic),
      )
    );
  }

  private deliverIf({ channel, payload, isSharded }: Message, filter?: DeliveryFilter): number {
    const messageType = isSharded ? 'smessage' : 'message';
    const channelTopic = this.topics[isSharded ? 'shard' : 'channel'].get(toMapKey(channel));
    const content = [channel, payload].map(bulk);
    let count = 0;
    if (channelTopic?.isSentinel === false)
      count += pushToSubscribers(channelTopic, [bulk(messageType), ...content], filter);
    if (isSharded) return count;
    const budget = { steps: matchStepsMax };
    for (const topic of this.topics.pattern.values()) {
      const isMatch = !topic.isSentinel && topic.glob?.matchesWithin(channel, budget);
      if (isMatch === true)
        count += pushToSubscribers(topic, [bulk('pmessage'), bulk(topic.name), ...content], filter);
      else if (isMatch === undefined)
        for (const each of topic.subscribers) each.onPatternTooCostly?.();
    }
    // Matching the first bytes of the channel is not charged to `budget`. That work adds up over
    // many patterns, so it is counted here.
    this.stepsSinceYield +=
      matchStepsMax - budget.steps + this.topics.pattern.size * channel.length;
    return count;
  }

  /** Tells the subscribers that the scope may concern that messages were lost, on unknown channels. */
  reportLoss(agoMs: number, scope: LossScope = 'messages'): void {
    const isAffected = (kind: SubscriptionKind, { name, glob, isSentinel }: Topic): boolean =>
      !isSentinel && (scope === 'messages' || mayMatchNotifications(kind, glob?.prefix ?? name));
    const affected = subscriptionKinds.flatMap((kind) =>
      [...this.topics[kind].values()].flatMap((topic) =>
        isAffected(kind, topic) ? [...topic.subscribers] : [],
      ),
    );
    for (const subscriber of new Set(affected)) subscriber.onMessagesLost?.(agoMs);
  }

  /**
   * Delivers a Redis Sentinel event to the subscribers on this node. On the plain port, a pattern must
   * equal the event's channel, because `*` stands for the application's channels there. On the
   * Sentinel port, the event reaches every pattern that matches it.
   */
  deliverSentinelEvent(channel: string, payload: string, port: 'plain' | 'sentinel'): void {
    const name = Buffer.from(channel);
    const content = [channel, payload].map(bulk);
    pushToSubscribers(this.topics.channel.get(toMapKey(name)), [bulk('message'), ...content]);
    for (const topic of this.topics.pattern.values())
      if (port === 'plain' ? topic.name.equals(name) : topic.glob?.matches(name) === true)
        pushToSubscribers(topic, [bulk('pmessage'), bulk(topic.name), ...content]);
  }

  /** Returns the number of deliveries that `deliver` would make now. */
  countReceivers({ channel, isSharded }: Message): number {
    let count = this.countSubscribers(isSharded ? 'shard' : 'channel', channel);
    if (isSharded) return count;
    const budget = { steps: matchStepsMax };
    for (const { glob, subscribers } of this.topics.pattern.values())
      if (glob?.matchesWithin(channel, budget) === true) count += subscribers.size;
    return count;
  }

  /** Returns the number of deliveries that the other nodes will make, without asking them. */
  countRemoteReceivers({ channel, isSharded }: Message): number {
    const budget = { steps: matchStepsMax };
    const count = this.remote.countReceivers(channel, isSharded, budget);
    this.stepsSinceYield += matchStepsMax - budget.steps;
    return count;
  }

  get hasSubscribers(): boolean {
    return subscriptionKinds.some((kind) => this.topics[kind].size > 0);
  }

  /** Yields the topics of this node. They may change meanwhile, and a new one may then be left out. */
  *iterateTopics(): Generator<readonly [SubscriptionKind, Buffer], void> {
    for (const kind of subscriptionKinds)
      for (const { name } of this.topics[kind].values()) yield [kind, name];
  }

  /** Returns the channels or patterns that have subscribers on this node. */
  listTopics(kind: SubscriptionKind): readonly Buffer[] {
    return Array.from(this.topics[kind].values(), ({ name }) => name);
  }

  countSubscribers(kind: SubscriptionKind, name: Buffer): number {
    return this.topics[kind].get(toMapKey(name))?.subscribers.size ?? 0;
  }
}

/**
 * Pushes a message to all subscribers of a topic, encoding it once per protocol version. Returns
 * the number of deliveries.
 */
function pushToSubscribers(
  topic: Topic | undefined,
  items: readonly Reply[],
  filter?: DeliveryFilter,
): number {
  if (topic === undefined) return 0;
  let count = 0;
  const encoded = new Map<RespVersion, Buffer>();
  for (const subscriber of topic.subscribers) {
    if (filter?.(subscriber, topic) === false) continue;
    count++;
    const { version } = subscriber;
    const bytes = encoded.get(version) ?? encodeReply({ kind: 'push', items }, version);
    encoded.set(version, bytes);
    subscriber.pushMessage(bytes);
  }
  return count;
}
