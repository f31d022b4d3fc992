import { expect } from 'chai';
import { setAlgebraCommands } from '../../../src/resp/commands/set/algebra.js';
import type { TransactionKeyspace } from '../../../src/shard/values/keyspace.js';
import { SetValue } from '../../../src/shard/values/set-value.js';
import { ElementBudget, type StoredElements } from '../../../src/shard/values/stored-elements.js';

describe('an operation on two sets that together exceed the read limit', () => {
  // These sets have no methods to read elements with, so a read would throw a TypeError.
  const metadata = { elements: {} as StoredElements, size: 250_000, byteLength: 0, first: 0 };
  const keyspace = {
    work: new ElementBudget(() => Promise.resolve()),
    find: () => SetValue.open(metadata),
  } as unknown as TransactionKeyspace;

  for (const line of ['sunion a b', 'sinter a b', 'sdiff a b', 'sintercard 2 a b'])
    it(`${line} is refused before the first read`, async () => {
      const [name, ...words] = line.split(' ');
      const command = setAlgebraCommands.find((each) => each.name === name);
      const args = words.map((word) => Buffer.from(word));
      const reply = Promise.resolve(command?.execute(args, keyspace, undefined));
      expect(await reply.catch((error: unknown) => error)).to.include({ code: 'KV_TOO_LARGE' });
    });
});
