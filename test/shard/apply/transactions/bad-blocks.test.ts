import { expect } from 'chai';
import { encodeStageCommand } from '../../../../src/shard/apply/transactions/commands.js';
import type { Part } from '../../../../src/shard/apply/transactions/part.js';
import { RoundLog } from '../../../../src/shard/transactions/participant/round-log.js';
import { encodePrepare } from '../../../../src/shard/apply/transactions/part-codec.js';
import { slotOf } from '../../../../src/slots/slot.js';
import { MiB } from '../../../../src/runtime/bytes.js';
import { KeyKind, MemoryEngine, slotKey, StateDamaged } from '../../../../storage/index.js';
import { getNextKey } from '../../../../storage/keys.js';
import { ManualClock } from '../../../support/manual-clock.js';
import { bytes, put, write } from '../../support/command-texts.js';
import { birth, takeElement } from '../../support/expanded.js';
import { change, drop, finish, prepare, readPart, round, vote } from '../../support/parts.js';
import { Replica } from '../../support/replica.js';

describe('a participant with a bad block', () => {
  const slot = slotOf(bytes('k'));
  const element = takeElement(birth(1), 'member');
  let engine: MemoryEngine;
  let replica: Replica;

  beforeEach(async () => {
    engine = new MemoryEngine();
    replica = Replica.fresh(engine);
    await replica.one(write(put('{k}bad', 'v')));
  });

  function damage(kind: KeyKind, key: Uint8Array): void {
    const start = Buffer.from(
      slotKey(
        replica.prefix,
        { slot, instance: replica.machine.slotState(slot).instance },
        kind,
        key,
      ),
    );
    engine.addBadBlock({ start, end: getNextKey(start) });
  }

  /** The replica can discard an entry only if it has failed before the batch began to execute. */
  async function expectRefusal(command: Uint8Array): Promise<void> {
    expect(replica.machine.canRead(command)).to.equal(false);
    expect(await vote(replica, command).catch((error: unknown) => error)).to.be.instanceOf(
      StateDamaged,
    );
    expect(replica.machine.hasUnfinishedBatch).to.equal(false);
  }

  const encodeVote: Record<string, (part: Part) => Promise<Uint8Array>> = {
    prepare: (part) => Promise.resolve(prepare(1, [part])),
    'piece of a staged round': async (part) => {
      const slots = [{ slot, change: part.change, lastPin: 0 }];
      const lock = { kind: 'lock', slots, footprint: [] } as const;
      await replica.apply([encodeStageCommand({ round: round(1), number: 0, step: lock }, 1000)]);
      const piece = { parts: [{ ...part, readSet: [] }], keptCollections: [] };
      const step = { kind: 'piece', piece, isLast: true } as const;
      return encodeStageCommand({ round: round(1), number: 1, step }, 1000);
    },
  };

  for (const [name, encode] of Object.entries(encodeVote)) {
    it(`D848: refuses a ${name} that replaces an unreadable key without reading it`, async () => {
      const command = await encode(await readPart(replica, 'k', change(drop('{k}bad'))));
      damage(KeyKind.value, bytes('{k}bad'));
      await expectRefusal(command);
    });

    it(`D848: refuses a ${name} that replaces an unreadable element`, async () => {
      const command = await encode(await readPart(replica, 'k', change(element)));
      damage(KeyKind.element, element.key);
      await expectRefusal(command);
    });

    it(`D848: refuses a ${name} whose old values are too large to prefetch`, async () => {
      const large = Array.from({ length: 12 }, (_, n) => `{k}${n}`);
      for (const key of large) await replica.one(write(put(key, 'x'.repeat(MiB))));
      const writes = change(...[...large, '{k}bad'].map(drop));
      const command = await encode(await readPart(replica, 'k', writes));
      damage(KeyKind.value, bytes('{k}bad'));
      await expectRefusal(command);
    });
  }

  it('commits a round that needs only readable records', async () => {
    await replica.one(write(put('k', 'v')));
    const part = await readPart(replica, 'k', change(drop('k')));
    damage(KeyKind.value, bytes('{k}bad'));
    expect(await vote(replica, prepare(1, [part]))).to.equal('valid');
    await replica.apply([finish(1, 'committed')]);
    expect(await replica.get('k')).to.equal(undefined);
  });

  it('D848: refuses only the unreadable one of the prepares of a tick', async () => {
    const parts = [
      await readPart(replica, 'before', change(drop('before'))),
      await readPart(replica, 'k', change(drop('{k}bad'))),
      await readPart(replica, 'after', change(drop('after'))),
    ];
    damage(KeyKind.value, bytes('{k}bad'));
    const log = new RoundLog({
      group: {
        readFailure: 'a bad block',
        atEndOfTick: queueMicrotask,
        propose: (command, done) => {
          const reason = replica.machine.canRead(command) ? 'closed' : 'unreadable';
          done({ kind: 'notApplied', reason });
        },
      },
      clock: new ManualClock(),
      nowMs: () => 1000,
      isLeading: () => true,
    });
    const outcomes = await Promise.all(
      parts.map((part, n) => log.prepare(encodePrepare({ round: round(n + 1), parts: [part] }))),
    );
    const isRefused = outcomes.map(
      (each) => each.kind === 'notApplied' && each.reason === 'unreadable',
    );
    expect(isRefused).to.deep.equal([false, true, false]);
  });
});
