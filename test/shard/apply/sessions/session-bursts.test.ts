import { expect } from 'chai';
import { KeyKind, slotKey } from '../../../../storage/index.js';
import { encodeWrites } from '../../../../src/shard/apply/codecs/command-codec.js';
import type { SessionRecord } from '../../../../src/shard/apply/codecs/value-codec.js';
import type { Write } from '../../../../src/shard/apply/command.js';
import { BufferedSession } from '../../../../src/shard/apply/sessions/session-buffer.js';
import {
  classifyWrite,
  mergeSessions,
  rememberResult,
} from '../../../../src/shard/apply/sessions/sessions.js';
import { Overlay } from '../../../../src/shard/apply/state/overlay.js';
import { slotOf } from '../../../../src/slots/slot.js';
import { SimRandom } from '../../../sim/random.js';
import { itWithAllCases } from '../../../support/cases.js';
import {
  bytes,
  clientId,
  increment,
  session,
  transaction,
  write,
} from '../../support/command-texts.js';
import { plain } from '../../support/model.js';
import { Replica, WholeShard } from '../../support/replica.js';

const slot = slotOf(bytes('k'));

/** This machine keeps no old values, so it applies each write as a part of its own. */
class FrugalShard extends WholeShard {
  protected override readonly oldBytesMax = 1;
}

/** Builds increments and transactions of one client, which first acknowledges some at write 1,100. */
function buildBurst(length: number): readonly Write[] {
  return Array.from({ length }, (_, n) =>
    write(
      n % 3 === 0 ? transaction([], [increment('k', 1)]) : increment('k', 1),
      session(1, n + 1, { firstUnacknowledged: n < 1100 ? 0 : 400 }),
    ),
  );
}

async function readSlot({ machine, engine, prefix }: Replica): Promise<object> {
  const state = machine.slotState(slot);
  const key = slotKey(prefix, { slot, instance: state.instance }, KeyKind.session, clientId(1));
  const [record] = await engine.getMany([key]);
  return { state, record: record && Buffer.from(record).toString('hex') };
}

/** Returns the total size of all versions of records that `apply` encodes for these writes. */
async function countEncodedBytes(writes: readonly Write[]): Promise<number> {
  const set: Overlay['set'] = Reflect.get(Overlay.prototype, 'set');
  let encodedBytes = 0;
  Overlay.prototype.set = function (record, value, checksum): void {
    encodedBytes += value?.length ?? 0;
    set.call(this, record, value, checksum);
  };
  try {
    await Replica.fresh().write(writes);
  } finally {
    Overlay.prototype.set = set;
  }
  return encodedBytes;
}

describe('a burst of unacknowledged writes to one slot', () => {
  it('D590: encodes no more bytes for each write than a single write does', async () => {
    const single = await countEncodedBytes(buildBurst(1));
    expect(await countEncodedBytes(buildBurst(1000))).to.be.within(1000, 1000 * single);
  });

  itWithAllCases(
    'D590: leaves the same record, size and checksum as one log entry for each write',
    async () => {
      const burst = buildBurst(1200);
      // The retries come both too late and in time.
      const writes = [...burst, ...burst.slice(390, 410)];
      const separate = Replica.fresh();
      const applied = await separate.apply(writes.map((each) => encodeWrites([each], 1000)));
      const expected = plain(applied.flatMap(({ results }) => results));
      const frugal = Replica.fresh(undefined, 1, (...place) => new FrugalShard(...place));
      for (const replica of [Replica.fresh(), frugal]) {
        const first = await replica.write(writes.slice(0, 10));
        expect(plain([...first, ...(await replica.write(writes.slice(10)))])).to.deep.equal(
          expected,
        );
        expect(await readSlot(replica)).to.deep.equal(await readSlot(separate));
      }
    },
  );

  it('D21: judges a write out of order as the union of the session buffer and the record does', () => {
    const random = new SimRandom(1);
    const fingerprint = { hash: 1, length: 1 };
    const kinds = new Set<string>();
    for (const length of [0, 10, 700, 1400, 1400, 1400]) {
      const buffered = new BufferedSession(bytes('prefix'), clientId(1));
      let record: SessionRecord | undefined;
      for (let sequence = 1; sequence <= length; sequence++) {
        const under = session(1, sequence, { firstUnacknowledged: Math.min(sequence, 3) });
        const result = { kind: 'increment', value: sequence, revision: sequence } as const;
        const bufferedSlot = random.chance(0.9) ? slot : slotOf(bytes('other'));
        if (random.chance(0.6))
          buffered.tryAdd(under, { slot: bufferedSlot, sequence, ...fingerprint, result });
        if (random.chance(0.6))
          record = rememberResult(record, under, fingerprint, { result, change: sequence });
      }
      const union = mergeSessions(buffered.toRecord(slot), record, 0);
      for (let sequence = Math.max(1, union.floor - 30); sequence < union.floor + 30; sequence++) {
        const [expected, actual] = [union, buffered.mergeForWrite(slot, record, sequence)].map(
          (known) => classifyWrite(known, session(1, sequence), fingerprint, 0),
        );
        expect(actual, `write ${sequence} of ${length}`).to.deep.equal(expected);
        kinds.add(String(expected?.kind));
      }
    }
    expect([...kinds]).to.have.members(['new', 'repeated', 'refused']);
  });
});
