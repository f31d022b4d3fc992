/**
 * The pub/sub broker of one node. A published message is delivered at most once to each current
 * subscriber, and is never stored. Subscribers on this node receive the message immediately, and
 * those on other nodes when the relay has forwarded it.
 */
import { nameOf } from '../../shard/values/packed.js';
import { Glob } from '../protocol/glob.js';
import { bulk, encodeReply, type Reply, type RespVersion } from '../protocol/reply.js';

/**
 * The kinds of subscription, for SUBSCRIBE, PSUBSCRIBE and SSUBSCRIBE. Each kind has its own
 * namespace.
 */
export const audiences = ['channel', 'pattern', 'shard'] as const;
export type Audience = (typeof audiences)[number];

export interface Message {
  readonly channel: Buffer;
  readonly payload: Buffer;
  /** True if the message was sent with SPUBLISH. */
  readonly isSharded: boolean;
}

export interface Listener {
  readonly version: RespVersion;
  /** Sends an encoded pub/sub message to the client. */
  tell(bytes: Buffer): void;
}

interface Group {
  readonly name: Buffer;
  readonly glob: Glob | undefined;
  readonly listeners: Set<Listener>;
}

export class Messages {
  private readonly groups: Readonly<Record<Audience, Map<string, Group>>> = {
    channel: new Map(),
    pattern: new Map(),
    shard: new Map(),
  };
  private readonly toOthers: (message: Message) => void;

  constructor(toOthers: (message: Message) => void) {
    this.toOthers = toOthers;
  }

  add(audience: Audience, name: Buffer, listener: Listener): void {
    const groups = this.groups[audience];
    const key = nameOf(name);
    let group = groups.get(key);
    if (group === undefined) {
      const glob = audience === 'pattern' ? new Glob(name) : undefined;
      group = { name, glob, listeners: new Set() };
      groups.set(key, group);
    }
    group.listeners.add(listener);
  }

  remove(audience: Audience, name: Buffer, listener: Listener): void {
    const group = this.groups[audience].get(nameOf(name));
    group?.listeners.delete(listener);
    if (group?.listeners.size === 0) this.groups[audience].delete(nameOf(name));
  }

  /**
   * Publishes a message on all nodes. Returns the number of deliveries to subscribers on this node.
   */
  publish(message: Message): number {
    this.toOthers(message);
    return this.deliver(message);
  }

  deliver({ channel, payload, isSharded }: Message): number {
    const kind = isSharded ? 'smessage' : 'message';
    const own = this.groups[isSharded ? 'shard' : 'channel'].get(nameOf(channel));
    const content = [channel, payload].map(bulk);
    let count = tellAll(own, [bulk(kind), ...content]);
    if (isSharded) return count;
    for (const group of this.groups.pattern.values())
      if (group.glob?.matches(channel) === true)
        count += tellAll(group, [bulk('pmessage'), bulk(group.name), ...content]);
    return count;
  }

  /** Returns the channels or patterns that have subscribers on this node. */
  namesOf(audience: Audience): readonly Buffer[] {
    return Array.from(this.groups[audience].values(), ({ name }) => name);
  }

  countOf(audience: Audience, name: Buffer): number {
    return this.groups[audience].get(nameOf(name))?.listeners.size ?? 0;
  }
}

/**
 * Pushes a message to all subscribers of a topic, encoding it once per protocol version. Returns
 * the number of subscribers.
 */
function tellAll(group: Group | undefined, items: readonly Reply[]): number {
  const encoded = new Map<RespVersion, Buffer>();
  for (const listener of group?.listeners ?? []) {
    const { version } = listener;
    const bytes = encoded.get(version) ?? encodeReply({ kind: 'push', items }, version);
    encoded.set(version, bytes);
    listener.tell(bytes);
  }
  return group?.listeners.size ?? 0;
}
