import { expect } from 'chai';
import type { KvError } from '../../../src/runtime/errors.js';
import { Call } from '../../../src/shard/base/call.js';
import type { TransactionKeyspace } from '../../../src/shard/values/keyspace.js';
import { slotOf } from '../../../src/slots/slot.js';
import { bytes, put, text, write } from '../support/command-texts.js';
import { RecordedCall, ServedShard } from '../support/served-shard.js';
import { itWithAllCases } from '../../support/cases.js';

type Act<T> = (keyspace: TransactionKeyspace) => T | Promise<T>;

function perform<T>(served: ServedShard, keys: readonly string[], act: Act<T>): Promise<T> {
  const work = {
    keys: keys.map(bytes),
    execute: (keyspace: TransactionKeyspace) => Promise.resolve(act(keyspace)),
  };
  return served.shard.execute(work, new Call());
}

const stringOf = (keyspace: TransactionKeyspace, key: string): string =>
  keyspace.find(bytes(key), 'string')?.toString('latin1') ?? '';

/** Appends a letter to a string, and returns the previous value. */
const append =
  (key: string, letter: string): Act<string> =>
  (keyspace) => {
    const old = stringOf(keyspace, key);
    keyspace.set(bytes(key), Buffer.from(`${old}${letter}`));
    return old;
  };

async function errorOf(promise: Promise<unknown>): Promise<KvError> {
  return promise.then(
    () => {
      throw new Error('it did not fail');
    },
    (error: unknown) => error as KvError,
  );
}

describe('the optimistic executor of jobs (Redis commands that run on the leader, which then logs their writes)', () => {
  it('executes the jobs of one event-loop tick in order, and commits them as one log entry', async () => {
    const served = ServedShard.leading();
    const proposed = served.group.proposed.length;
    const letters = ['a', 'b', 'c'].flatMap((letter) => [
      perform(served, ['{1}k'], append('{1}k', letter)),
      perform(served, ['{2}k'], append('{2}k', letter.toUpperCase())),
    ]);
    await served.settle();
    expect(await Promise.all(letters)).to.deep.equal(['', '', 'a', 'A', 'ab', 'AB']);
    expect(await served.values(['{1}k', '{2}k'])).to.deep.equal(['abc', 'ABC']);
    expect(served.group.proposed.length - proposed).to.equal(1);
  });

  it('D43: retries a job whose read set was changed by another write, so that no update is lost', async () => {
    const served = ServedShard.leading();
    await served.written(write(put('k', 'x')));
    const appended = perform(served, ['k'], append('k', 'y'));
    // This write reaches the log first: the job has executed, but its commit is not yet proposed.
    served.write(write(put('k', 'z')));
    await served.settle();
    await appended;
    expect(await served.values(['k'])).to.deep.equal(['zy']);
  });

  it('completes a job despite continuous writes to its keys', async () => {
    const served = ServedShard.leading();
    let isDone = false;
    const appended = perform(served, ['k'], append('k', '!')).then(() => {
      isDone = true;
    });
    let writes = 0;
    await served.until('the end of the work', () => {
      served.write(write(put('k', String(writes++))));
      return isDone;
    });
    await appended;
    expect(writes).to.be.below(1000);
  });

  it('discards the writes of a failed job without affecting others in its batch', async () => {
    const served = ServedShard.leading();
    const before = perform(served, ['k'], append('k', 'a'));
    const failing = perform(served, ['k'], (keyspace) => {
      void append('k', 'b')(keyspace);
      throw new Error('too large');
    });
    const behind = perform(served, ['k'], append('k', 'c'));
    const error = errorOf(failing);
    await served.settle();
    expect((await error).message).to.equal('too large');
    expect([await before, await behind]).to.deep.equal(['', 'a']);
    expect(await served.values(['k'])).to.deep.equal(['ac']);
  });

  it('D04: reports whether a job may have been applied when leadership is lost', async () => {
    for (const [kind, outcome] of [
      ['notApplied', 'notApplied'],
      ['unknown', 'unknown'],
    ] as const) {
      const served = ServedShard.leading();
      served.group.atOnce = false;
      const error = errorOf(perform(served, ['k'], append('k', 'a')));
      await served.until('the proposal', () => served.group.waiting.length > 0);
      served.group.stepDown(
        kind === 'unknown' ? { kind, reason: 'steppedDown' } : { kind, reason: 'overwritten' },
      );
      expect((await error).outcome).to.equal(outcome);
      expect((await errorOf(perform(served, ['k'], append('k', 'a')))).code).to.equal(
        'KV_UNAVAILABLE',
      );
    }
  });

  it('D240: gives a job that times out while it runs an unknown outcome, and does not repeat its batch', async () => {
    const served = ServedShard.leading();
    const call = new Call();
    const late = served.shard.execute(
      {
        keys: [bytes('k')],
        execute: (keyspace) => {
          expect(call.mayHaveApplied).to.equal(true);
          call.end();
          return Promise.resolve(append('k', 'late')(keyspace));
        },
      },
      call,
    );
    void late.catch(() => undefined);
    const other = perform(served, ['k'], append('k', 'a'));
    await served.settle();
    expect(await other).to.equal('late');
    expect(await served.values(['k'])).to.deep.equal(['latea']);
  });

  it('limits a commit to the size that a slot migration can send in one chunk', async () => {
    const served = ServedShard.leading();
    const keys = Array.from({ length: 16 }, (_, n) => `{1}${n}`);
    await served.written(...keys.map((key) => write(put(key, 'x'.repeat(2 ** 20)))));
    const expire = (some: readonly string[]): Act<void> => {
      return (keyspace) => {
        for (const key of some) keyspace.setExpiry(bytes(key), keyspace.nowMs + 1000);
      };
    };
    const together = errorOf(perform(served, keys, expire(keys)));
    await served.settle();
    expect((await together).code).to.equal('KV_TOO_LARGE');
    let done = 0;
    for (const key of keys) void perform(served, [key], expire([key])).then(() => done++);
    await served.until('the end', () => done === keys.length);
  });

  it('D04: does not re-execute a failed job when an oversized batch is split', async () => {
    const served = ServedShard.leading();
    const store = (key: string): Act<void> => {
      return (keyspace) => {
        keyspace.set(bytes(key), Buffer.alloc(3 * 2 ** 20));
      };
    };
    let calls = 0;
    const failing = errorOf(
      perform(served, ['{1}c'], (keyspace) => {
        keyspace.set(bytes('{1}c'), Buffer.from('x'));
        if (calls++ === 0) throw new Error('only the first time');
      }),
    );
    const others = ['{1}a', '{1}b'].map((key) => perform(served, [key], store(key)));
    await served.until('the end', () => served.replica.machine.keys >= 2);
    await Promise.all([...others, failing]);
    await served.settle();
    expect(await served.values(['{1}c'])).to.deep.equal([undefined]);
  });

  it('D22: hides expired keys, which stay hidden under the next leader', async () => {
    const served = ServedShard.leading();
    await served.written(write(put('k', 'old', { ttlMs: 50 })));
    served.clock.jump(60);
    const seen = await served.shard.executeReadOnly({
      keys: [bytes('k')],
      execute: (keyspace) => Promise.resolve(stringOf(keyspace, 'k')),
    });
    expect(seen).to.equal('');
    expect(served.replica.machine.logTimeMs).to.be.at.least(served.clock.wallMs() - 10);
  });

  it('stores a hash with its type, so that a plain key read fails with KV_WRONG_TYPE and a scan lists it only on request', async () => {
    const served = ServedShard.leading();
    const added = perform(served, ['h'], async (keyspace) => {
      await keyspace
        .getOrCreate(bytes('h'), 'hash')
        .set(Buffer.from('field'), Buffer.from('value'));
    });
    await served.settle();
    await added;
    const call = served.read(['h']);
    await served.settle();
    expect(call.error.code).to.equal('KV_WRONG_TYPE');
    const slot = slotOf(bytes('h'));
    const { kvs, leftOut } = await served.page({ slot });
    expect([kvs, leftOut]).to.deep.equal([[], 1]);
    const [kv] = (await served.page({ slot, collections: true })).kvs;
    expect([kv?.type, text(kv?.key ?? bytes(''))]).to.deep.equal(['hash', 'h']);
    const field = await served.shard.executeReadOnly({
      keys: [bytes('h')],
      execute: async (keyspace) => keyspace.find(bytes('h'), 'hash')?.get(Buffer.from('field')),
    });
    expect(field?.toString()).to.equal('value');
  });

  itWithAllCases(
    'lets a job write more keys than the operation limit of a transaction',
    async () => {
      const served = ServedShard.leading();
      const keys = Array.from({ length: 66_000 }, (_, n) => `{1}${n}`);
      const stored = perform(served, keys, (keyspace) => {
        for (const key of keys) keyspace.set(bytes(key), Buffer.from('x'));
      });
      await served.until('the end of the work', () => served.replica.machine.keys === keys.length);
      await stored;
      expect(await served.values(['{1}0', '{1}65999'])).to.deep.equal(['x', 'x']);
    },
  );

  it('marks a blocking pop as possibly applied once it has an element, before its commit reaches the log', async () => {
    const served = ServedShard.leading();
    const call = new RecordedCall<Buffer | undefined>();
    const list = (keyspace: TransactionKeyspace) => keyspace.getOrCreate(bytes('l'), 'list');
    const taken = served.shard.execute(
      {
        keys: [bytes('l')],
        execute: async (keyspace) => (await list(keyspace).splice(0, 1))[0],
        blocking: {
          keys: [bytes('l')],
          type: 'list',
          timeoutMs: 1e3,
          waitedMs: 0,
          isEmpty: (value) => value === undefined,
        },
      },
      call,
    );
    await served.settle();
    expect(call.mayHaveApplied).to.equal(false);
    const added = perform(served, ['l'], (keyspace) =>
      list(keyspace).splice(0, 0, [Buffer.from('x')]),
    );
    const seen = perform(served, ['l'], () => call.mayHaveApplied);
    await served.settle();
    await added;
    expect([String(await taken), await seen]).to.deep.equal(['x', true]);
  });

  it('requires all keys of a job to be in one slot', async () => {
    const served = ServedShard.leading();
    const error = await errorOf(perform(served, ['{1}a', '{2}a'], () => 0));
    expect(error.code).to.equal('KV_INVALID');
  });
});
