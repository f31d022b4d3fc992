import { expect } from 'chai';
import type { Write } from '../../src/shard/apply/command.js';
import { bytes, put, write } from './support/command-texts.js';
import { ServedShard } from './support/served-shard.js';

describe('the prefetch of a write that waits for its commit', () => {
  let served: ServedShard;
  let readKeys: Uint8Array[];
  let readFailure: Error | undefined;

  beforeEach(() => {
    served = ServedShard.leading();
    served.group.atOnce = false;
    [readKeys, readFailure] = [[], undefined];
    const { engine } = served.replica;
    const read = engine.getManyWithinBytes.bind(engine);
    engine.getManyWithinBytes = (keys, ...rest): ReturnType<typeof read> => {
      readKeys.push(...keys);
      return readFailure === undefined ? read(keys, ...rest) : Promise.reject(readFailure);
    };
  });

  async function propose(...writes: readonly Write[]): Promise<void> {
    served.write(...writes);
    await served.settle();
  }

  it('reads the record of a lone put, but not before the end of the tick', async () => {
    const { machine } = served.replica;
    served.write(write(put('a', '1')));
    expect(readKeys).to.deep.equal([]);
    await served.settle();
    expect(readKeys).to.deep.equal([machine.valueKey(machine.findSlot(bytes('a')), bytes('a'))]);
  });

  it('reads nothing for a batch, or while another write is in flight', async () => {
    await propose(write(put('a', '1')), write(put('b', '1')));
    await propose(write(put('c', '1')));
    expect(readKeys).to.deep.equal([]);
  });

  it('reads nothing for a large put', async () => {
    await propose(write(put('a', 'v'.repeat(4096))));
    expect(readKeys).to.deep.equal([]);
  });

  it('leaves the write pending if the read fails', async () => {
    readFailure = new Error('the engine is closed');
    const call = served.write(write(put('a', '1')));
    await served.settle();
    expect([readKeys.length, call.answers]).to.deep.equal([1, []]);
  });
});
