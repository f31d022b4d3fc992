import { expect } from 'chai';
import { MiB } from '../../../src/runtime/bytes.js';
import { Call } from '../../../src/shard/base/call.js';
import type { TransactionKeyspace } from '../../../src/shard/values/keyspace.js';
import { bytes } from '../support/command-texts.js';
import { ServedShard } from '../support/served-shard.js';

const large = Buffer.alloc(MiB);

/** Stores the large value under each key in turn. Resolves to 'done' or to the error's message. */
function store(served: ServedShard, names: readonly string[]): Promise<string> {
  const keys = names.map(bytes);
  const act = (keyspace: TransactionKeyspace): Promise<string> => {
    for (const key of keys) keyspace.set(key, large);
    return Promise.resolve('done');
  };
  return served.shard.execute({ keys, execute: act }, new Call()).catch(String);
}

const repeated = (length: number): string[] => Array.from({ length }, () => 'bitmap');

describe('the limit on the bytes that a Redis command writes', () => {
  it('applies to each command separately: 200 concurrent 1 MiB writes all succeed, in 7 to 9 log entries', async () => {
    const served = ServedShard.leading();
    const proposed = served.group.proposed.length;
    const results = await Promise.all(repeated(200).map((name) => store(served, [name])));
    expect(new Set(results)).to.deep.equal(new Set(['done']));
    expect(served.group.proposed.length - proposed).to.be.within(7, 9);
  });

  it('is 128 MiB for distinct keys, and 512 MiB if the command keeps overwriting one key', async () => {
    const served = ServedShard.leading();
    const distinct = repeated(200).map((name, n) => `{${name}}${n}`);
    expect(await store(served, repeated(200))).to.equal('done');
    expect(await store(served, distinct)).to.contain(`the limit is ${128 * MiB}`);
    expect(await store(served, repeated(600))).to.contain(`the limit is ${512 * MiB}`);
  });
});
