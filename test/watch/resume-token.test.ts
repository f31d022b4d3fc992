import { expect } from 'chai';
import { KvError } from '../../src/runtime/errors.js';
import { slot } from '../../src/slots/slot.js';
import { TokenCodec, type WatchPosition } from '../../src/watch/resume-token.js';

describe('a resume token', () => {
  const keys = { key: Buffer.from('a/'), prefix: true };
  const codec = new TokenCodec('dev/1', keys);
  const shards = [
    { shard: 1, generation: 0, index: 2 ** 40 },
    { shard: 9, generation: 2 ** 50, index: 0 },
  ];
  const inTransit = [
    { first: 5, last: 6, target: 9 },
    { first: 7, last: 7, target: 1 },
    { first: 20_000, last: 20_000, target: 9 },
  ];
  const next = { shard: 10, pin: 20_001 };
  const position: WatchPosition = { slot: undefined, shards, inTransit };
  const token = codec.encode(position);
  const expectError = (decode: () => unknown, code: string): void => {
    expect(decode).to.throw(KvError).with.property('code', code);
  };

  it('keeps the shards, the slot and the slots in transit', () => {
    const ofSlot = { slot: slot(0), shards: shards.slice(1), inTransit: [] };
    for (const each of [position, ofSlot])
      expect(codec.decode(codec.encode(each), next)).to.eql(each);
  });

  it('is shared with the previous watcher only if the cluster, the keys and the position are equal', () => {
    const encodeNext = (other: TokenCodec, at: WatchPosition, lastKey?: Buffer): boolean =>
      codec.encode(position) === other.encode(at, lastKey);
    expect(
      encodeNext(new TokenCodec('dev/1', keys), { ...position, shards: structuredClone(shards) }),
    ).to.equal(true);
    expect(encodeNext(new TokenCodec('dev/2', keys), position)).to.equal(false);
    expect(encodeNext(new TokenCodec('dev/1', { ...keys, prefix: false }), position)).to.equal(
      false,
    );
    expect(encodeNext(codec, position, keys.key)).to.equal(false);
    const changes: readonly Partial<WatchPosition>[] = [
      { slot: slot(0) },
      { inTransit: [] },
      { shards: shards.slice(0, 1) },
      { shards: [...shards, { shard: 2, generation: 0, index: 0 }] },
      ...['shard', 'generation', 'index'].map((field) => ({
        shards: shards.map((each, n) => (n === 1 ? { ...each, [field]: 3 } : each)),
      })),
    ];
    for (const change of changes)
      expect(encodeNext(codec, { ...position, ...change }), JSON.stringify(change)).to.equal(false);
  });

  it('is rejected if any byte is changed or missing', () => {
    for (let at = 0; at < token.length; at++) {
      const changed = token.map((byte, n) => (n === at ? byte ^ 1 : byte));
      for (const damaged of [changed, token.subarray(0, at)])
        expectError(() => codec.decode(damaged, next), 'KV_INVALID');
    }
  });

  it('is rejected if it names no shard, or one shard twice', () => {
    for (const wrong of [[], [...shards, ...shards]])
      expectError(
        () => codec.decode(codec.encode({ ...position, shards: wrong }), next),
        'KV_INVALID',
      );
  });

  it('is rejected by another cluster, and by a watch of other keys', () => {
    const others = [
      new TokenCodec('dev/2', keys),
      new TokenCodec('dev/1', { ...keys, prefix: false }),
      new TokenCodec('dev/1', { ...keys, key: Buffer.from('b/') }),
    ];
    for (const other of others) expectError(() => other.decode(token, next), 'KV_TOKEN_MISMATCH');
  });
});
