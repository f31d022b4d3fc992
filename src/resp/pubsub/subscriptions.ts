/** The pub/sub subscriptions of one client. */
import { nameOf } from '../../shard/values/packed.js';
import { bulk, integer, nil, type Reply } from '../protocol/reply.js';
import { audiences, type Audience, type Listener, type Messages } from './broker.js';

const prefixes: Readonly<Record<Audience, string>> = { channel: '', pattern: 'p', shard: 's' };

export class Listening {
  private readonly messages: Messages;
  private readonly listener: Listener;
  private readonly names: Readonly<Record<Audience, Map<string, Buffer>>> = {
    channel: new Map(),
    pattern: new Map(),
    shard: new Map(),
  };

  constructor(messages: Messages, listener: Listener) {
    this.messages = messages;
    this.listener = listener;
  }

  get isActive(): boolean {
    return audiences.some((audience) => this.names[audience].size > 0);
  }

  /**
   * Returns the commands that would recreate the current subscriptions, so that their permissions
   * can be checked again.
   */
  toCommands(): readonly (readonly Buffer[])[] {
    return audiences
      .filter((audience) => this.names[audience].size > 0)
      .map((audience) => [
        Buffer.from(`${prefixes[audience]}subscribe`),
        ...this.names[audience].values(),
      ]);
  }

  begin(audience: Audience, name: Buffer): Reply {
    this.messages.add(audience, name, this.listener);
    this.names[audience].set(nameOf(name), name);
    return this.confirmation('subscribe', audience, name);
  }

  /**
   * Unsubscribes from the given names, or from all names of this kind if none are given. Returns
   * the confirmations.
   */
  end(audience: Audience, names: readonly Buffer[]): readonly Reply[] {
    const ended = names.length > 0 ? names : [...this.names[audience].values()];
    if (ended.length === 0) return [this.confirmation('unsubscribe', audience, undefined)];
    return ended.map((name) => {
      this.messages.remove(audience, name, this.listener);
      this.names[audience].delete(nameOf(name));
      return this.confirmation('unsubscribe', audience, name);
    });
  }

  endAll(): void {
    for (const audience of audiences) this.end(audience, []);
  }

  private confirmation(what: string, audience: Audience, name: Buffer | undefined): Reply {
    const { channel, pattern, shard } = this.names;
    const count = audience === 'shard' ? shard.size : channel.size + pattern.size;
    const items = [bulk(`${prefixes[audience]}${what}`), name ? bulk(name) : nil, integer(count)];
    return { kind: 'push', items };
  }
}
