/**
 * Messages from PUBLISH to the clients that listen at the moment, each at most once. Nothing is stored. The clients of this
 * node get them at once, those of other nodes a moment later.
 */
import { toMapKey } from '../../shard/values/packed.js';
import { Glob } from '../protocol/glob.js';
import { bulk, encodeReply, type Reply, type RespVersion } from '../protocol/reply.js';

/** Channels, patterns of their names, and the channels of SPUBLISH: each has names of its own. */
export const audiences = ['channel', 'pattern', 'shard'] as const;
export type Audience = (typeof audiences)[number];

export interface Message {
  readonly channel: Buffer;
  readonly payload: Buffer;
  /** From SPUBLISH. */
  readonly isSharded: boolean;
}

export interface Listener {
  readonly version: RespVersion;
  /** Takes bytes that are no reply to a command. */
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
    const key = toMapKey(name);
    let group = groups.get(key);
    if (group === undefined) {
      const glob = audience === 'pattern' ? new Glob(name) : undefined;
      group = { name, glob, listeners: new Set() };
      groups.set(key, group);
    }
    group.listeners.add(listener);
  }

  remove(audience: Audience, name: Buffer, listener: Listener): void {
    const group = this.groups[audience].get(toMapKey(name));
    group?.listeners.delete(listener);
    if (group?.listeners.size === 0) this.groups[audience].delete(toMapKey(name));
  }

  /** Returns how many clients of this node have got it. */
  publish(message: Message): number {
    this.toOthers(message);
    return this.deliver(message);
  }

  deliver({ channel, payload, isSharded }: Message): number {
    const kind = isSharded ? 'smessage' : 'message';
    const own = this.groups[isSharded ? 'shard' : 'channel'].get(toMapKey(channel));
    const content = [channel, payload].map(bulk);
    let count = tellAll(own, [bulk(kind), ...content]);
    if (isSharded) return count;
    for (const group of this.groups.pattern.values())
      if (group.glob?.matches(channel) === true)
        count += tellAll(group, [bulk('pmessage'), bulk(group.name), ...content]);
    return count;
  }

  /** Names that have listeners on this node. */
  namesOf(audience: Audience): readonly Buffer[] {
    return Array.from(this.groups[audience].values(), ({ name }) => name);
  }

  countOf(audience: Audience, name: Buffer): number {
    return this.groups[audience].get(toMapKey(name))?.listeners.size ?? 0;
  }
}

/** Encodes the message once for all that speak one version of the protocol. */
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
