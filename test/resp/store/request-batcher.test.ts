import { expect } from 'chai';
import { KiB } from '../../../src/runtime/bytes.js';
import { KvError, type ErrorCode, type Outcome } from '../../../src/runtime/errors.js';
import { RequestBatcher } from '../../../src/resp/store/request-batcher.js';

const failure = (code: ErrorCode, outcome: Outcome = 'notApplied'): KvError =>
  new KvError(code, { code, outcome });

describe('single-key Redis requests that arrive in the same event-loop tick', () => {
  /** One string per batch that was sent. */
  let asked: string[];
  let answer: (request: string, together: number) => string | KvError;
  let bytesOf: (request: string) => number;
  let requests: RequestBatcher<string, string>;

  beforeEach(() => {
    asked = [];
    answer = (request) => request.toUpperCase();
    bytesOf = () => 1;
    requests = new RequestBatcher({
      // Keys of one shard begin with the same letter.
      getBatchKey: ([letter]) => letter,
      measureBytes: (request) => bytesOf(request),
      sendBatch: (all) => {
        asked.push(all.join(' '));
        return Promise.resolve(all.map((each) => answer(each, all.length)));
      },
      atEndOfTick: setImmediate,
    });
  });

  const results = async (...names: readonly string[]): Promise<readonly string[]> => {
    const ended = await Promise.all(
      names.map(
        (name) =>
          new Promise<string | KvError>((resolve) => {
            requests.add(name, resolve);
          }),
      ),
    );
    return ended.map((each) => (each instanceof KvError ? each.code : each));
  };

  it('are batched per shard, and each gets its own reply', async () => {
    expect(await results('a1', 'b1', 'a2', 'b2')).to.deep.equal(['A1', 'B1', 'A2', 'B2']);
    expect(asked).to.deep.equal(['a1 a2', 'b1 b2']);
    expect(await results('a3')).to.deep.equal(['A3']);
    expect(asked).to.have.length(3);
  });

  it("are retried individually if their slot has moved or the batch's reply was too large", async () => {
    answer = (request, together) => {
      if (together === 1) return 'alone';
      if (request === 'a2') return failure('KV_WRONG_SHARD');
      return request === 'a3' ? failure('KV_TOO_LARGE') : 'together';
    };
    expect(await results('a1', 'a2', 'a3')).to.deep.equal(['together', 'alone', 'alone']);
  });

  it('are not retried if they failed with an unknown outcome, or failed outside a batch', async () => {
    answer = (request) =>
      request === 'a1' ? failure('KV_MOVING', 'unknown') : failure('KV_MOVING');
    expect(await results('a1', 'a2')).to.deep.equal(['KV_MOVING', 'KV_MOVING']);
    expect(asked).to.deep.equal(['a1 a2', 'a2']);
  });

  it('all fail if their batch fails', async () => {
    answer = () => {
      throw failure('KV_UNAVAILABLE');
    };
    expect(await results('a1', 'a2')).to.deep.equal(['KV_UNAVAILABLE', 'KV_UNAVAILABLE']);
    expect(asked).to.have.length(1);
  });

  it('are split into batches by size and count', async () => {
    bytesOf = (request) => (request === 'a2' ? 1000 * KiB : 1);
    await results('a1', 'a2', 'a3', 'a4');
    expect(asked).to.deep.equal(['a1', 'a2', 'a3 a4']);
    asked = [];
    await results(...Array.from({ length: 600 }, (_, n) => `a${n}x`));
    expect(asked.map((each) => each.split(' ').length)).to.deep.equal([256, 256, 88]);
  });
});
