import { expect } from 'chai';
import { MiB } from '../../../src/bytes.js';
import { PubSubBroker } from '../../../src/resp/pubsub/broker.js';

describe('a message with a very long channel name', () => {
  it('reaches simple patterns, and drops only the subscriber whose pattern would stall the node', () => {
    const broker = new PubSubBroker(() => undefined);
    const events: string[] = [];
    const patterns = { costly: `*${'a'.repeat(4000)}b`, prefix: 'aa*', other: 'b*' };
    for (const [name, pattern] of Object.entries(patterns))
      broker.subscribe('pattern', Buffer.from(pattern), {
        version: 2,
        defaultDatabase: 0,
        login: { mayRead: () => true },
        pushMessage: () => events.push(`${name} receives`),
        onPatternTooCostly: () => events.push(`${name} is dropped`),
      });
    const message = { channel: Buffer.alloc(MiB, 'a'), payload: Buffer.of(), isSharded: false };
    expect([broker.countReceivers(message), broker.publish(message)]).to.deep.equal([1, 1]);
    expect(events).to.deep.equal(['costly is dropped', 'prefix receives']);
  });
});
